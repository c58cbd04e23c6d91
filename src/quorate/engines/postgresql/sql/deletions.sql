-- Deletions of many keys. Such a deletion is a row of `deletions`, which hides the keys at once.
-- The upkeep then moves them to the history, in slices between which others write.
--
-- A hidden key belongs to the first deletion that covers it. A write of it moves it first.

-- The deletions that hide a key.
CREATE OR REPLACE FUNCTION deletions_of(key bytea, key_lease bigint, modified bigint)
RETURNS SETOF deletions LANGUAGE sql STABLE AS $$
    SELECT * FROM deletions
    WHERE revision > modified AND (lease = key_lease OR (key >= low AND key < high))
$$;

-- The rows that no deletion up to a revision hides. The OFFSET keeps the planner from making a
-- join of it, which might not follow the order of the keys.
CREATE OR REPLACE FUNCTION keys_at(past bigint) RETURNS SETOF keys LANGUAGE sql STABLE AS $$
    SELECT * FROM keys AS k
    WHERE NOT EXISTS (SELECT FROM deletions WHERE revision > 0) OR NOT EXISTS (
        SELECT FROM deletions_of(k.key, k.lease, k.mod_revision) WHERE revision <= past OFFSET 0
    )
$$;

CREATE OR REPLACE FUNCTION live_keys() RETURNS SETOF keys LANGUAGE sql STABLE AS $$
    SELECT * FROM keys_at(9223372036854775807)
$$;

CREATE OR REPLACE FUNCTION keys_in(low bytea, high bytea, past bigint) RETURNS SETOF keys
LANGUAGE sql STABLE AS $$
    SELECT * FROM keys_at(past)
    WHERE stem BETWEEN stem_of(low) AND stem_of(high) AND key >= low AND key < high
$$;

CREATE OR REPLACE FUNCTION keys_in(low bytea, high bytea) RETURNS SETOF keys
LANGUAGE sql STABLE AS $$
    SELECT * FROM keys_in(low, high, 9223372036854775807)
$$;

-- How many rows are moved at once, which takes some milliseconds.
CREATE OR REPLACE FUNCTION slice_rows() RETURNS bigint LANGUAGE sql IMMUTABLE AS 'SELECT 2000';

-- Moves rows of `keys` to the history, as deletions from a place on. Returns how many they were.
CREATE OR REPLACE FUNCTION move_rows(doomed tid[], rev bigint, pos bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    WITH gone AS (DELETE FROM keys WHERE ctid = ANY (doomed) RETURNING *)
    INSERT INTO history
    SELECT rev, pos - 1 + row_number() OVER (ORDER BY key), 0, 0, 0, create_revision,
        mod_revision, version, lease, key, '', value
    FROM gone;
    RETURN cardinality(doomed);
END $$;

CREATE OR REPLACE FUNCTION move_hidden(doomed tid[], d deletions) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    moved bigint := move_rows(doomed, d.revision, d.next_place);
BEGIN
    UPDATE deletions SET next_place = next_place + moved, low = d.low
    WHERE revision = d.revision AND place = d.place;
END $$;

-- The first rows that no deletion hides, of a range or else of a lease.
CREATE OR REPLACE FUNCTION first_rows(low bytea, high bytea, of_lease bigint, most bigint)
RETURNS tid[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF of_lease IS NULL THEN
        RETURN ARRAY(
            SELECT ctid FROM keys AS k
            WHERE stem BETWEEN stem_of(low) AND stem_of(high) AND key >= low AND key < high
                AND NOT EXISTS (SELECT FROM deletions_of(k.key, k.lease, k.mod_revision) OFFSET 0)
            LIMIT most
        );
    END IF;
    RETURN ARRAY(
        SELECT ctid FROM keys AS k
        WHERE lease = of_lease AND lease <> 0
            AND NOT EXISTS (SELECT FROM deletions_of(k.key, k.lease, k.mod_revision) OFFSET 0)
        LIMIT most
    );
END $$;

-- Moves a slice of the first deletion, or ends it. Returns false if there is no deletion.
CREATE OR REPLACE FUNCTION move_slice() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    d deletions;
    doomed tid[];
    seen bigint;
BEGIN
    SELECT * INTO d FROM deletions ORDER BY revision, place LIMIT 1;
    IF NOT FOUND THEN
        RETURN false;
    ELSIF d.lease IS NOT NULL THEN
        doomed := ARRAY(
            SELECT ctid FROM keys WHERE lease = d.lease AND lease <> 0 AND mod_revision < d.revision
            LIMIT slice_rows()
        );
        seen := cardinality(doomed);
    ELSE
        SELECT array_agg(ctid) FILTER (WHERE mod_revision < d.revision), count(*),
            (array_agg(key))[count(*)] || decode('00', 'hex')
        INTO doomed, seen, d.low
        FROM (
            SELECT ctid, key, mod_revision FROM keys
            WHERE stem BETWEEN stem_of(d.low) AND stem_of(d.high) AND key >= d.low AND key < d.high
            ORDER BY stem, key LIMIT slice_rows()
        ) AS slice;
    END IF;
    PERFORM move_hidden(coalesce(doomed, '{}'), d);
    IF seen < slice_rows() THEN
        DELETE FROM deletions WHERE revision = d.revision AND place = d.place;
    END IF;
    RETURN true;
END $$;

-- Whether the history may still lack changes of a deletion within the bounds of a ReadChanges.
CREATE OR REPLACE FUNCTION concerns(d deletions, bounds bytea[]) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    high bytea;
BEGIN
    FOR place IN 1 .. cardinality(bounds) BY 2 LOOP
        high := coalesce(bounds[place + 1], end_of('[""]', 0));
        IF d.lease IS NULL THEN
            CONTINUE WHEN bounds[place] >= d.high OR high <= d.low;
        ELSE
            -- Only small ranges are searched, such as those of locks.
            CONTINUE WHEN (
                SELECT count(*) < slice_rows() AND bool_or(lease = d.lease) IS NOT TRUE
                FROM (SELECT lease FROM keys_in(bounds[place], high, 0) LIMIT slice_rows()) AS found
            );
        END IF;
        RETURN true;
    END LOOP;
    RETURN false;
END $$;

-- A queue deletes its keys in order. Under an open snapshot their rows stay, and each read of the
-- queue would walk all of them. So the empty beginnings of directories are noted in `empty_ranges`.

-- The last empty range that begins at a key or before it.
CREATE OR REPLACE FUNCTION empty_range_at(key bytea) RETURNS SETOF empty_ranges
LANGUAGE sql STABLE AS $$
    SELECT * FROM empty_ranges WHERE low <= key ORDER BY low DESC, revision DESC LIMIT 1
$$;

-- Notes how far the directory of a key that was just deleted is empty.
CREATE OR REPLACE FUNCTION note_empty_range(gone bytea, rev bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    directory bytea := decode(substring(encode(gone, 'escape') FROM '^.*/'), 'escape');
    known empty_ranges := (SELECT e FROM empty_range_at(gone) AS e);
    start bytea := greatest(directory, known.high);
    reached bytea := coalesce(
        (SELECT stem FROM keys WHERE stem BETWEEN start AND gone ORDER BY stem LIMIT 1), gone
    );
BEGIN
    IF known.high >= directory THEN
        UPDATE empty_ranges SET high = reached, revision = rev
        WHERE (low, revision) = (known.low, known.revision) AND high < reached;
    ELSIF directory < reached THEN
        INSERT INTO empty_ranges VALUES (directory, reached, rev);
    END IF;
END $$;

-- Returns where a read of the present keys in [start, stop) can begin without missing any.
CREATE OR REPLACE FUNCTION skip_empty_ranges(start bytea, stop bytea) RETURNS bytea
LANGUAGE plpgsql STABLE AS $$
DECLARE
    following bytea;
BEGIN
    LOOP
        start := greatest(start, (SELECT high FROM empty_range_at(start)));
        SELECT low INTO following FROM empty_ranges WHERE low > start AND low < stop
        ORDER BY low, revision DESC LIMIT 1;
        EXIT WHEN NOT FOUND;
        PERFORM FROM keys WHERE stem >= stem_of(start) AND stem < following LIMIT 1;
        EXIT WHEN FOUND;
        start := following;
    END LOOP;
    RETURN start;
END $$;
