-- Writes. They run under the store's lock, and keep the rules of `quorate.kv.commits`. Clients
-- have checked the shape and the limits of each command. A command that is refused has changed
-- nothing, so a batch needs no savepoints.

CREATE OR REPLACE FUNCTION put_key(new_key bytea, new_value bytea, new_lease bigint, rev bigint, pos bigint)
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    replaced record;
    d deletions;
    around empty_ranges;
BEGIN
    IF new_lease <> 0 THEN
        PERFORM note_ttl(new_key, new_lease);
    END IF;
    SELECT ctid, create_revision, mod_revision, version, lease, value INTO replaced
    FROM keys WHERE stem = stem_of(new_key) AND key = new_key;
    IF FOUND THEN
        SELECT * INTO d FROM deletions_of(new_key, replaced.lease, replaced.mod_revision)
        ORDER BY revision, place LIMIT 1;
    END IF;
    IF d.revision IS NOT NULL THEN
        PERFORM move_hidden(ARRAY[replaced.ctid], d);
    END IF;
    IF replaced.ctid IS NOT NULL AND d.revision IS NULL THEN
        UPDATE keys
        SET value = new_value, lease = new_lease, mod_revision = rev, version = version + 1
        WHERE ctid = replaced.ctid;
        INSERT INTO history VALUES (
            rev, pos, replaced.create_revision, replaced.version + 1, new_lease,
            replaced.create_revision, replaced.mod_revision, replaced.version, replaced.lease,
            new_key, new_value, replaced.value
        );
    ELSE
        SELECT * INTO around FROM empty_range_at(new_key) WHERE new_key < high;
        IF FOUND THEN
            UPDATE empty_ranges SET high = stem_of(new_key), revision = rev
            WHERE (low, revision) = (around.low, around.revision);
        END IF;
        INSERT INTO keys VALUES (
            rev, rev, 1, new_lease, stem_of(new_key),
            CASE WHEN length(new_key) > 2000 THEN sha256(new_key) ELSE '' END, new_key, new_value
        );
        INSERT INTO history (revision, place, create_revision, version, lease, key, value)
        VALUES (rev, pos, rev, 1, new_lease, new_key, new_value);
    END IF;
    RETURN 1;
END $$;

CREATE OR REPLACE FUNCTION delete_key(gone bytea, rev bigint, pos bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    replaced record;
BEGIN
    DELETE FROM keys AS k WHERE stem = stem_of(gone) AND key = gone
        AND NOT EXISTS (SELECT FROM deletions_of(k.key, k.lease, k.mod_revision) OFFSET 0)
    RETURNING create_revision, mod_revision, version, lease, value INTO replaced;
    IF NOT FOUND THEN
        RETURN 0;
    END IF;
    INSERT INTO history VALUES (
        rev, pos, 0, 0, 0, replaced.create_revision, replaced.mod_revision, replaced.version,
        replaced.lease, gone, '', replaced.value
    );
    -- Now and then is enough: a read walks only the rows that were deleted since.
    IF random() < 0.0625 AND gone = stem_of(gone) THEN
        PERFORM note_empty_range(gone, rev);
    END IF;
    RETURN 1;
END $$;

-- Deletes a range, at once if its revision then has at most a slice of changes, or it only a few.
CREATE OR REPLACE FUNCTION delete_range(low bytea, high bytea, rev bigint, pos bigint)
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    room bigint := greatest(slice_rows() - pos, 16);
    deleted bigint := corrected_count(low, high);
    doomed tid[];
BEGIN
    IF deleted = 0 THEN
        RETURN 0;
    ELSIF deleted IS NULL OR deleted <= room THEN
        doomed := first_rows(low, high, NULL, room + 1);
        IF cardinality(doomed) <= room THEN
            RETURN move_rows(doomed, rev, pos);
        END IF;
        SELECT count(*) INTO deleted FROM keys_in(low, high);
    END IF;
    INSERT INTO deletions VALUES (rev, pos, pos, low, high, NULL);
    RETURN deleted;
END $$;

-- Deletes a lease and its keys. Returns the revision afterwards, or NULL if there is no such lease.
CREATE OR REPLACE FUNCTION end_lease(ended bigint, current bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    doomed tid[];
BEGIN
    DELETE FROM leases WHERE id = ended;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    doomed := first_rows(NULL, NULL, ended, slice_rows() + 1);
    IF cardinality(doomed) > slice_rows() THEN
        INSERT INTO deletions VALUES (current + 1, 0, 0, NULL, NULL, ended);
    ELSIF cardinality(doomed) > 0 THEN
        PERFORM move_rows(doomed, current + 1, 0);
    END IF;
    RETURN current + (cardinality(doomed) > 0)::integer;
END $$;

-- Whether a Compare holds for one version. An absent key has NULLs.
CREATE OR REPLACE FUNCTION holds_for(
    target integer, operator integer, text_operand bytea, operand bigint, value bytea,
    version bigint, created bigint, modified bigint, lease bigint
) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE sign(CASE target
        WHEN 0 THEN byteacmp(value, text_operand)
        ELSE btint8cmp(coalesce(
            CASE target WHEN 1 THEN version WHEN 2 THEN created WHEN 3 THEN modified ELSE lease END,
            0
        ), operand)
        END)
        WHEN 0 THEN operator = 0
        WHEN -1 THEN operator = 1 OR operator = 2
        WHEN 1 THEN operator = 1 OR operator = 3
        ELSE false
    END
$$;

CREATE OR REPLACE FUNCTION holds(compare jsonb) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    low bytea := bytes_of(compare, 0);
    high bytea;
    target integer := compare -> 1;
    operator integer := compare -> 2;
    text_operand bytea;
    operand bigint;
    item record;
BEGIN
    IF target = 0 THEN
        text_operand := bytes_of(compare, 3);
    ELSE
        operand := number_of(compare, 3);
    END IF;
    IF compare ->> 4 IS NULL THEN
        SELECT value, version, create_revision, mod_revision, lease INTO item
        FROM live_keys() WHERE stem = stem_of(low) AND key = low;
    ELSE
        -- The first key for which it fails decides. Otherwise any key does, or the absent one.
        high := end_of(compare, 4);
        low := skip_empty_ranges(low, high);
        SELECT value, version, create_revision, mod_revision, lease INTO item
        FROM keys_in(low, high) LIMIT 1;
        IF FOUND THEN
            PERFORM FROM keys_in(low, high) WHERE NOT holds_for(
                target, operator, text_operand, operand, value, version, create_revision,
                mod_revision, lease
            ) LIMIT 1;
            RETURN NOT FOUND;
        END IF;
    END IF;
    RETURN holds_for(
        target, operator, text_operand, operand, item.value, item.version, item.create_revision,
        item.mod_revision, item.lease
    );
END $$;

-- Evaluates all conditions of a Commit, also nested ones, before anything changes. Returns the
-- operations of the chosen branches in one list: `[0]` begins a commit, `[1, succeeded]` ends it.
CREATE OR REPLACE FUNCTION choose_steps(command jsonb) RETURNS jsonb[] LANGUAGE plpgsql STABLE AS $$
DECLARE
    conditions jsonb := command -> 1;
    succeeded boolean := true;
    branch jsonb;
    steps jsonb[] := '{[0]}';
BEGIN
    FOR place IN 0 .. jsonb_array_length(conditions) - 1 LOOP
        succeeded := holds(conditions -> place);
        EXIT WHEN NOT succeeded;
    END LOOP;
    branch := command -> (3 - succeeded::integer);
    FOR place IN 0 .. jsonb_array_length(branch) - 1 LOOP
        IF branch -> place -> 0 = '15' THEN
            steps := steps || choose_steps(branch -> place);
        ELSE
            steps := array_append(steps, branch -> place);
        END IF;
    END LOOP;
    RETURN array_append(steps, CASE WHEN succeeded THEN '[1,true]' ELSE '[1,false]' END::jsonb);
END $$;

CREATE OR REPLACE FUNCTION steps_of(command jsonb) RETURNS jsonb[] LANGUAGE sql STABLE AS $$
    SELECT CASE command -> 0 WHEN '15' THEN choose_steps(command) ELSE ARRAY[command] END
$$;

-- Returns the digest of the lock, election or queue that a key with a lease belongs to, or NULL.
-- The keys of the first two have their lease after the last slash.
CREATE OR REPLACE FUNCTION lock_of(key bytea, lease bigint) RETURNS bytea
LANGUAGE sql IMMUTABLE AS $$
    SELECT substr(sha256(decode(substring(encode(key, 'escape') FROM CASE
        WHEN substr(key, 1, 8) = 'quorate.' THEN '^.*/' ELSE '^(.*/)' || to_hex(lease) || '[^/]*$'
    END), 'escape')), 1, 2)
$$;

CREATE OR REPLACE FUNCTION note_ttl(key bytea, lease bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ttl bigint := (SELECT ttl_ms FROM lease_row(lease));
BEGIN
    IF ttl > 10000 THEN
        INSERT INTO lock_ttls SELECT named, ttl FROM lock_of(key, lease) AS named
        WHERE named IS NOT NULL
        ON CONFLICT (digest) DO UPDATE SET ttl_ms = ttl WHERE lock_ttls.ttl_ms < ttl;
    END IF;
END $$;

-- Returns why a key can't be attached to a lease now, or NULL if it can.
--
-- After a failover, a holder whose lock was lost trusts it for nine tenths of its ttl. That ttl
-- may be lost too, so the newcomer's counts as well: the users of a lock mostly agree on it.
CREATE OR REPLACE FUNCTION refuse_lease(key bytea, wanted bigint, s state, failover_wait_ms bigint)
RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    wait_ms bigint := failover_wait_ms;
    ttl bigint;
BEGIN
    SELECT ttl_ms INTO ttl FROM lease_row(wanted) WHERE NOT is_void;
    IF NOT FOUND THEN
        RETURN refusal('no lease', wanted, 0);
    ELSIF wait_ms = 0 OR s.failed_over = '-infinity' THEN
        RETURN NULL;
    ELSIF lock_of(key, wanted) IS NOT NULL THEN
        ttl := greatest(ttl, (SELECT ttl_ms FROM lock_ttls WHERE digest = lock_of(key, wanted)));
        wait_ms := greatest(wait_ms, CASE WHEN ttl > 10000 THEN ttl * 9 / 10 END);
    END IF;
    wait_ms := milliseconds_until(s.failed_over + wait_ms * interval '1 ms');
    RETURN CASE WHEN wait_ms > 0 THEN refusal('wait', wanted, wait_ms) END;
END $$;

-- Returns why some steps can't run, or NULL if they can. Writes are judged before reads.
CREATE OR REPLACE FUNCTION refuse_steps(steps jsonb[], s state, failover_wait_ms bigint)
RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    step jsonb;
    past bigint;
    of_write text;
    of_read text;
BEGIN
    FOREACH step IN ARRAY steps LOOP
        IF step -> 0 = '12' AND step -> 3 <> '0' THEN
            of_write := refuse_lease(bytes_of(step, 1), number_of(step, 3), s, failover_wait_ms);
            EXIT WHEN of_write IS NOT NULL;
        ELSIF of_read IS NULL AND step -> 0 IN ('10', '11') THEN
            past := number_of(step, CASE step -> 0 WHEN '10' THEN 2 ELSE 4 END);
            of_read := CASE WHEN past > 0 THEN refuse_revision(past, s) END;
        END IF;
    END LOOP;
    RETURN coalesce(of_write, of_read);
END $$;

-- Runs steps at the revision after `current`. Returns the answer, and the revision afterwards.
CREATE OR REPLACE FUNCTION run_steps(steps jsonb[], INOUT current bigint, OUT answer text)
LANGUAGE plpgsql AS $$
DECLARE
    rev bigint := current + 1;
    step jsonb;
    tag integer;
    changes bigint := 0;
    deleted bigint;
    page record;
    room bigint := 4194304;
    results text[] := '{}';
    first_results integer[] := '{}';
    first_result integer;
BEGIN
    FOREACH step IN ARRAY steps LOOP
        tag := step -> 0;
        IF tag = 12 THEN  -- Put
            changes := changes
                + put_key(bytes_of(step, 1), bytes_of(step, 2), number_of(step, 3), rev, changes);
            current := rev;
            answer := rev;
        ELSIF tag = 0 THEN
            first_results := array_append(first_results, cardinality(results) + 1);
            CONTINUE;
        ELSIF tag = 1 THEN
            first_result := first_results[cardinality(first_results)];
            first_results := first_results[:cardinality(first_results) - 1];
            answer := concat(
                '[22,', step ->> 1, ',', current, ',[',
                array_to_string(results[first_result:], ','), ']]'
            );
            results := results[:first_result - 1];
        ELSIF tag = 10 THEN  -- Get
            answer := read_key(bytes_of(step, 1), number_of(step, 2));
        ELSIF tag = 11 THEN  -- Range. All ranges of a commit share the room of one page.
            page := read_range(step, current, true, room);
            room := page.room;
            answer := page.answer;
        ELSE
            IF tag = 13 THEN  -- Delete
                deleted := delete_key(bytes_of(step, 1), rev, changes);
            ELSE  -- DeleteRange
                deleted := delete_range(bytes_of(step, 1), end_of(step, 2), rev, changes);
            END IF;
            changes := changes + deleted;
            current := rev - (changes = 0)::integer;
            answer := concat('[21,', deleted, ',', current, ']');
        END IF;
        results := array_append(results, answer);
    END LOOP;
END $$;

-- Runs an Enqueue. Returns the answer, and the revision afterwards.
CREATE OR REPLACE FUNCTION enqueue(
    command jsonb, s state, failover_wait_ms bigint, INOUT current bigint, OUT answer text
) LANGUAGE plpgsql AS $$
DECLARE
    new_key bytea := bytes_of(command, 1) || decode(lpad(to_hex(current + 1), 16, '0'), 'escape');
    new_lease bigint := number_of(command, 3);
BEGIN
    IF new_lease <> 0 THEN
        answer := refuse_lease(new_key, new_lease, s, failover_wait_ms);
    END IF;
    IF answer IS NOT NULL THEN
        RETURN;
    ELSIF read_key(new_key, 0) <> 'null' THEN
        answer := refusal('key exists', current + 1, 0);
    ELSE
        current := current + put_key(new_key, bytes_of(command, 2), new_lease, current + 1, 0);
        answer := concat('[23,', json_bytes(new_key), ',', current, ']');
    END IF;
END $$;

-- Runs a command that has no keys in it. Returns the answer, and the state afterwards.
CREATE OR REPLACE FUNCTION administer(command jsonb, caller bigint, INOUT s state, OUT answer text)
LANGUAGE plpgsql AS $$
DECLARE
    tag integer := command -> 0;
    asked bigint := number_of(command, 1);
    ends timestamptz;
    afterwards bigint;
BEGIN
    answer := 'null';
    IF tag = 70 THEN  -- RenewLease
        UPDATE leases
        SET deadline = greatest(deadline, clock_timestamp() + ttl_ms * interval '1 ms'),
            client = caller
        WHERE id = asked AND deadline = (SELECT deadline FROM lease_row(asked)) AND NOT is_void
        RETURNING ttl_ms INTO afterwards;
        answer := coalesce(afterwards::text, refusal('no lease', asked, 0));
    ELSIF tag = 31 THEN  -- GrantLease
        ends := clock_timestamp() + number_of(command, 2) * interval '1 ms';
        INSERT INTO leases SELECT asked, number_of(command, 2), ends, caller, false
        WHERE NOT EXISTS (SELECT FROM lease_row(asked));
        answer := CASE WHEN FOUND THEN answer ELSE refusal('lease exists', asked, 0) END;
        s.expiry := least(s.expiry, ends);
    ELSIF tag = 32 THEN  -- RevokeLease
        afterwards := end_lease(asked, s.revision);
        answer := CASE WHEN afterwards IS NULL THEN refusal('no lease', asked, 0) ELSE answer END;
        s.revision := coalesce(afterwards, s.revision);
    ELSIF tag = 39 THEN  -- RaiseRevision
        s.ahead := s.ahead + greatest(asked - s.revision, 0);
        s.revision := greatest(asked, s.revision);
        answer := s.revision;
    ELSIF asked > s.revision THEN  -- Compact, from here on
        answer := refusal('future', asked, s.revision);
    ELSIF asked <= s.compacted THEN
        answer := refusal('compacted', asked, s.compacted);
    ELSE
        s.compacted := asked;
    END IF;
END $$;
