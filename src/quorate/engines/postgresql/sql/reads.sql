-- Reads. The functions are STABLE, so a whole batch sees one snapshot, and waits for no writer.

-- The row of a lease, found without walking its old versions (see upgrade_2.sql).
CREATE OR REPLACE FUNCTION lease_row(wanted bigint) RETURNS SETOF leases LANGUAGE sql STABLE AS $$
    SELECT * FROM leases WHERE id = wanted ORDER BY deadline DESC LIMIT 1
$$;

-- Returns why a revision can't be read, or NULL if it can.
CREATE OR REPLACE FUNCTION refuse_revision(asked bigint, s state) RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    following bigint;
BEGIN
    IF asked > s.revision THEN
        RETURN refusal('future', asked, s.revision);
    ELSIF asked < s.compacted THEN
        RETURN refusal('compacted', asked, s.compacted);
    ELSIF asked < s.era THEN
        SELECT first INTO following FROM eras WHERE first > asked AND previous_last < asked;
        IF FOUND THEN
            RETURN refusal('lost', asked, following);
        END IF;
    END IF;
    RETURN NULL;
END $$;

-- The versions that were current at a revision, and have been replaced since.
CREATE OR REPLACE FUNCTION replaced_since(past bigint) RETURNS SETOF keys LANGUAGE sql STABLE AS $$
    SELECT old_create_revision, old_mod_revision, old_version, old_lease, stem_of(key), ''::bytea,
        key, old_value
    FROM history WHERE revision > past AND old_mod_revision <= past
$$;

-- Answers a Get.
CREATE OR REPLACE FUNCTION read_key(wanted bytea, past bigint) RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    present bigint := CASE WHEN past > 0 THEN past ELSE 9223372036854775807 END;
    answer text;
BEGIN
    SELECT json_version(key, value, create_revision, mod_revision, version, lease) INTO answer
    FROM keys_at(present) WHERE stem = stem_of(wanted) AND key = wanted AND mod_revision <= present;
    IF NOT FOUND AND past > 0 THEN
        SELECT json_version(key, value, create_revision, mod_revision, version, lease) INTO answer
        FROM replaced_since(past) WHERE key = wanted;
    END IF;
    RETURN coalesce(answer, 'null');
END $$;

-- The versions that a Range asks for, in no order. `past` is the highest bigint for the present.
CREATE OR REPLACE FUNCTION versions_in(
    low bytea, high bytea, past bigint, min_mod bigint, max_mod bigint, min_create bigint,
    max_create bigint
) RETURNS SETOF keys LANGUAGE sql STABLE AS $$
    SELECT * FROM (
        SELECT * FROM keys_in(low, high, past) WHERE mod_revision <= past
        UNION ALL
        SELECT * FROM replaced_since(past) WHERE key >= low AND key < high
    ) AS versions
    WHERE mod_revision >= min_mod AND (max_mod <= 0 OR mod_revision <= max_mod)
        AND create_revision >= min_create AND (max_create <= 0 OR create_revision <= max_create)
$$;

CREATE OR REPLACE FUNCTION count_range(query jsonb, low bytea, high bytea, past bigint)
RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
DECLARE
    min_mod bigint := number_of(query, 8);
    max_mod bigint := number_of(query, 9);
    min_create bigint := number_of(query, 10);
    max_create bigint := number_of(query, 11);
BEGIN
    IF past = 9223372036854775807 AND greatest(min_mod, max_mod, min_create, max_create) <= 0
        AND low = stem_of(low) AND high = stem_of(high)
        AND NOT EXISTS (SELECT FROM deletions WHERE revision > 0)
    THEN
        -- The index alone answers this.
        RETURN (SELECT count(*) FROM keys WHERE stem >= low AND stem < high);
    END IF;
    RETURN (
        SELECT count(*) FROM versions_in(low, high, past, min_mod, max_mod, min_create, max_create)
    );
END $$;

-- Opens the first versions of a Range in its order. Those in the order of keys follow the index,
-- so they cost what the page holds and not what the range holds.
CREATE OR REPLACE FUNCTION open_range(query jsonb, low bytea, high bytea, past bigint, most bigint)
RETURNS refcursor LANGUAGE plpgsql STABLE AS $$
DECLARE
    versions refcursor;
    sorted_by integer := query -> 5;
    is_descending boolean := query -> 6 = '1';
    min_mod bigint := number_of(query, 8);
    max_mod bigint := number_of(query, 9);
    min_create bigint := number_of(query, 10);
    max_create bigint := number_of(query, 11);
BEGIN
    IF sorted_by <> 0 OR greatest(min_mod, max_mod, min_create, max_create) > 0 THEN
        OPEN versions NO SCROLL FOR
            SELECT * FROM versions_in(low, high, past, min_mod, max_mod, min_create, max_create)
            ORDER BY
                CASE sorted_by WHEN 1 THEN version WHEN 2 THEN create_revision
                    WHEN 3 THEN mod_revision END * CASE WHEN is_descending THEN -1 ELSE 1 END,
                CASE WHEN sorted_by = 4 AND NOT is_descending THEN value END,
                CASE WHEN is_descending THEN CASE sorted_by WHEN 0 THEN key WHEN 4 THEN value END
                    END DESC,
                key
            LIMIT most;
    ELSIF is_descending THEN
        OPEN versions NO SCROLL FOR
            (SELECT * FROM keys_in(low, high, past) WHERE mod_revision <= past
                ORDER BY stem DESC, key DESC LIMIT most)
            UNION ALL SELECT * FROM replaced_since(past) WHERE key >= low AND key < high
            ORDER BY key DESC LIMIT most;
    ELSIF past < 9223372036854775807 THEN
        OPEN versions NO SCROLL FOR
            (SELECT * FROM keys_in(low, high, past) WHERE mod_revision <= past
                ORDER BY stem, key LIMIT most)
            UNION ALL SELECT * FROM replaced_since(past) WHERE key >= low AND key < high
            ORDER BY key LIMIT most;
    ELSE
        OPEN versions NO SCROLL FOR SELECT * FROM keys_in(low, high) ORDER BY stem, key LIMIT most;
    END IF;
    RETURN versions;
END $$;

-- Answers a Range with a page of about `room` bytes, and returns the room that is left. Unless it
-- `counts`, the keys after the page count as one.
CREATE OR REPLACE FUNCTION read_range(
    query jsonb, current bigint, counts boolean, INOUT room bigint, OUT answer text
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    low bytea := bytes_of(query, 1);
    high bytea := end_of(query, 2);
    most bigint := number_of(query, 3);
    past bigint := number_of(query, 4);
    content integer := query -> 7;
    versions refcursor;
    item record;
    items text[] := '{}';
    size bigint;
    total bigint;
    more boolean := false;
BEGIN
    IF past > 0 THEN
        current := past;
    ELSE
        past := 9223372036854775807;
        low := skip_empty_ranges(low, high);
    END IF;
    IF content = 2 THEN
        answer := concat('[20,[],', count_range(query, low, high, past), ',', current, ',false]');
        RETURN;
    END IF;
    IF most NOT BETWEEN 1 AND 10000 THEN
        most := 10000;
    END IF;
    versions := open_range(query, low, high, past, most + 1);
    LOOP
        FETCH versions INTO item;
        EXIT WHEN NOT FOUND;
        size := 40 + length(item.key) + CASE content WHEN 0 THEN length(item.value) ELSE 0 END;
        more := cardinality(items) = most OR (size > room AND cardinality(items) > 0);
        EXIT WHEN more;
        room := greatest(room - size, 0);
        items := array_append(items, json_version(
            item.key, CASE content WHEN 0 THEN item.value ELSE '' END, item.create_revision,
            item.mod_revision, item.version, item.lease
        ));
    END LOOP;
    CLOSE versions;
    total := cardinality(items) + more::integer;
    IF more AND counts THEN
        total := count_range(query, low, high, past);
    END IF;
    answer := concat(
        '[20,[', array_to_string(items, ','), '],', total, ',', current, ',', more::text, ']'
    );
END $$;

-- Answers a ReadChanges. It looks at a limited number of changes, also if none of them is wanted.
-- It stops before a deletion whose changes are not all in the history yet.
CREATE OR REPLACE FUNCTION read_changes(query jsonb, s state) RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    from_revision bigint := number_of(query, 1);
    from_place bigint := number_of(query, 2);
    wants_old boolean := query -> 4;
    bounds bytea[];
    end_revision bigint;
    end_place bigint;
    unfinished bigint;
    change history;
    event text;
    events text[] := '{}';
    room bigint := 4194304;
BEGIN
    IF from_revision <= s.revision AND from_revision > s.pruned THEN
        SELECT revision, place INTO end_revision, end_place FROM history
        WHERE (revision, place) >= (from_revision, from_place)
        ORDER BY revision, place OFFSET 10000 LIMIT 1;
        bounds := ARRAY(SELECT decode(jsonb_array_elements_text(query -> 3), 'base64'));
        SELECT revision INTO unfinished FROM deletions AS d
        WHERE revision BETWEEN from_revision AND coalesce(end_revision, s.revision)
            AND concerns(d, bounds)
        ORDER BY revision LIMIT 1;
        IF FOUND THEN
            end_revision := unfinished;
            end_place := 0;
        END IF;
        FOR change IN
            SELECT * FROM history
            WHERE (revision, place) >= (from_revision, from_place)
                AND (revision, place)
                    < (coalesce(end_revision, s.revision + 1), coalesce(end_place, 0))
                AND width_bucket(key, bounds) % 2 = 1
            ORDER BY revision, place
        LOOP
            IF room <= 0 THEN
                end_revision := change.revision;
                end_place := change.place;
                EXIT;
            END IF;
            event := concat(
                '[', (change.version = 0)::integer, ',',
                json_version(
                    change.key, change.value, change.create_revision, change.revision,
                    change.version, change.lease
                ),
                CASE WHEN wants_old AND change.old_version > 0 THEN ',' || json_version(
                    change.key, change.old_value, change.old_create_revision,
                    change.old_mod_revision, change.old_version, change.old_lease
                ) END,
                ']'
            );
            room := room - octet_length(event);
            events := array_append(events, event);
        END LOOP;
    END IF;
    RETURN concat(
        '[81,[', array_to_string(events, ','), '],', coalesce(end_revision, s.revision + 1), ',',
        coalesce(end_place, 0), ',', s.revision, ',', s.compacted, ',', s.pruned, ']'
    );
END $$;

-- Answers a ReadLease.
CREATE OR REPLACE FUNCTION read_lease(wanted bigint) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce(
        (
            SELECT concat(
                '[25,', id, ',', ttl_ms / 1000.0, ',',
                least(milliseconds_until(deadline), ttl_ms) / 1000.0, ',[',
                (
                    SELECT string_agg(json_bytes(key), ',' ORDER BY key) FROM live_keys()
                    WHERE lease = wanted AND lease <> 0
                ),
                ']]'
            )
            FROM lease_row(wanted)
        ),
        refusal('no lease', wanted, 0)
    );
END $$;

CREATE OR REPLACE FUNCTION read_one(query jsonb, s state) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    tag integer := query -> 0;
    past bigint;
BEGIN
    IF tag = 74 THEN  -- ReadChanges
        RETURN read_changes(query, s);
    ELSIF tag = 72 THEN  -- ReadLease
        RETURN read_lease(number_of(query, 1));
    ELSIF tag = 73 THEN  -- ListLeases
        RETURN (SELECT concat('[82,[', string_agg(id::text, ',' ORDER BY id), ']]') FROM leases);
    ELSIF tag = 10 THEN  -- Get
        past := number_of(query, 2);
        RETURN coalesce(
            CASE WHEN past > 0 THEN refuse_revision(past, s) END, read_key(bytes_of(query, 1), past)
        );
    ELSIF tag = 71 THEN  -- ReadPage
        query := query -> 1;
    END IF;
    past := number_of(query, 4);
    RETURN coalesce(
        CASE WHEN past > 0 THEN refuse_revision(past, s) END,
        (read_range(query, s.revision, tag = 11, 4194304)).answer
    );
END $$;
