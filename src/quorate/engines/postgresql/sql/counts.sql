-- A DeleteRange answers how many keys it deleted. Counting millions under the store's lock would
-- hold up renewals until leases end. So a batch counts before it takes the lock, and then corrects
-- the count by the changes since.
--
-- The counts are kept in the setting `quorate.counts`, which lasts until the end of the transaction:
-- a JSON object with `revision`, and an entry for each large range.

CREATE OR REPLACE FUNCTION name_of_range(low bytea, high bytea) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT encode(low, 'hex') || '-' || encode(high, 'hex')
$$;

-- Whether there is a DeleteRange at any depth.
CREATE OR REPLACE FUNCTION has_delete_range(commands jsonb) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT commands @? 'strict $.** ? (@[0] == 14)'
$$;

-- Counts the large ranges that some commands would delete now, all in one snapshot. Returns the
-- commands that it got to, so that a batch with many such ranges does not time out as a whole.
CREATE OR REPLACE FUNCTION count_ahead(commands jsonb) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    counts jsonb := jsonb_build_object('revision', (SELECT revision FROM state));
    enough timestamptz := clock_timestamp() + interval '200 ms';
    reached jsonb[] := '{}';
    command jsonb;
    step jsonb;
    low bytea;
    high bytea;
BEGIN
    FOR command IN SELECT jsonb_array_elements(commands) LOOP
        reached := array_append(reached, command);
        CONTINUE WHEN NOT has_delete_range(command);
        FOREACH step IN ARRAY steps_of(command) LOOP
            CONTINUE WHEN step -> 0 <> '14';
            low := bytes_of(step, 1);
            high := end_of(step, 2);
            -- Hidden rows make a range large too, since a search for its keys walks them.
            PERFORM FROM keys_in(low, high, 0) OFFSET slice_rows() LIMIT 1;
            CONTINUE WHEN NOT FOUND;
            SELECT counts || jsonb_build_object(name_of_range(low, high), count(*)) INTO counts
            FROM keys_in(low, high);
        END LOOP;
        EXIT WHEN clock_timestamp() > enough;
    END LOOP;
    PERFORM set_config('quorate.counts', counts::text, true);
    RETURN to_jsonb(reached);
END $$;

CREATE OR REPLACE FUNCTION counts_made_ahead() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('quorate.counts', true), '')::jsonb
$$;

-- Forgets the counts if changes since may have been pruned from the history.
CREATE OR REPLACE FUNCTION forget_outdated_counts(s state) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF (counts_made_ahead() -> 'revision')::bigint < s.pruned THEN
        PERFORM set_config('quorate.counts', '', true);
    END IF;
END $$;

-- Returns how many keys a range has now. That is NULL if it was not counted ahead, or if a later
-- deletion may hide keys of it that are not in the history yet.
CREATE OR REPLACE FUNCTION corrected_count(start bytea, stop bytea) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
DECLARE
    counts jsonb := counts_made_ahead();
    counted bigint := counts -> name_of_range(start, stop);
    counted_at bigint := counts -> 'revision';
BEGIN
    IF counted IS NULL THEN
        RETURN NULL;
    END IF;
    PERFORM FROM deletions AS d WHERE revision > counted_at AND concerns(d, ARRAY[start, stop]);
    IF FOUND THEN
        RETURN NULL;
    END IF;
    RETURN counted + (
        SELECT count(*) FILTER (WHERE version = 1) - count(*) FILTER (WHERE version = 0)
        FROM history WHERE revision > counted_at AND key >= start AND key < stop
    );
END $$;
