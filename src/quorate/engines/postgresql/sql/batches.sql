-- The functions that clients call. Each returns a Reply (see `requests.py`).
--
-- Their plans are cached while the tables are small, so they must not depend on statistics: the
-- settings make them follow the indexes. Unlike a bitmap scan, an index scan also marks the entries
-- of deleted rows, which the next scan then skips.

CREATE OR REPLACE FUNCTION reply(status text, s state, answers text) RETURNS text
LANGUAGE sql VOLATILE AS $$
    SELECT concat(
        '["', status, '",', s.revision, ',', milliseconds_until(least(s.expiry, s.tidy_at)), ',[',
        answers, ']]'
    )
$$;

-- The reply to a caller that knows another era, or a revision that this server does not have.
CREATE OR REPLACE FUNCTION reply_to_stranger(s state, era bigint) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF era >= s.era THEN
        RETURN reply('behind', s, '');
    END IF;
    RETURN reply('new era', s, concat(
        '[83,"', s.channel, '",[',
        (
            SELECT string_agg(concat('[', previous_last, ',', first, ']'), ',' ORDER BY first)
            FROM eras
        ),
        ']]'
    ));
END $$;

-- A server that sends to a frozen client keeps its snapshot, which holds back VACUUM in the whole
-- database. This ends such a connection. The setting lasts until the end of the transaction.
CREATE OR REPLACE FUNCTION with_send_timeout(message text) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF octet_length(message) > 16384 THEN
        PERFORM set_config('tcp_user_timeout', '30000', true);
    END IF;
    RETURN message;
END $$;

-- Answers the first queries of a list: all of them, unless the answers get large.
CREATE OR REPLACE FUNCTION read_batch(era bigint, seen bigint, queries jsonb) RETURNS text
LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_sort = off SET enable_incremental_sort = on SET jit = off SET lock_timeout = 0
AS $$
DECLARE
    s state;
    answer text;
    answers text[] := '{}';
    room bigint := 8388608;
BEGIN
    SELECT * INTO STRICT s FROM state;
    IF NOT s.is_same_era OR s.expiry <= clock_timestamp() OR (era < s.era AND seen >= s.era) THEN
        RETURN reply('upkeep', s, '');
    ELSIF era <> s.era OR seen > s.revision THEN
        RETURN reply_to_stranger(s, era);
    END IF;
    FOR place IN 0 .. jsonb_array_length(queries) - 1 LOOP
        answer := read_one(queries -> place, s);
        answers := array_append(answers, answer);
        room := room - octet_length(answer);
        EXIT WHEN room <= 0;
    END LOOP;
    RETURN with_send_timeout(reply('done', s, array_to_string(answers, ',')));
END $$;

-- Runs the first commands of a list: all of them, unless the answers get large, or others have
-- waited for long.
CREATE OR REPLACE FUNCTION run_commands(
    commands jsonb, caller bigint, failover_wait_ms bigint, INOUT s state, OUT answers text
) LANGUAGE plpgsql AS $$
DECLARE
    command jsonb;
    steps jsonb[];
    done record;
    administered record;
    answer text;
    given text[] := '{}';
    enough timestamptz := clock_timestamp() + interval '200 ms';
    room bigint := 8388608;
BEGIN
    FOR place IN 0 .. jsonb_array_length(commands) - 1 LOOP
        command := commands -> place;
        IF command -> 0 < '30' THEN
            steps := steps_of(command);
            answer := refuse_steps(steps, s, failover_wait_ms);
            IF answer IS NULL THEN
                done := run_steps(steps, s.revision);
                s.revision := done.current;
                answer := done.answer;
            END IF;
        ELSIF command -> 0 = '30' THEN
            done := enqueue(command, s, failover_wait_ms, s.revision);
            s.revision := done.current;
            answer := done.answer;
        ELSE
            administered := administer(command, caller, s);
            s := administered.s;
            answer := administered.answer;
        END IF;
        given := array_append(given, answer);
        room := room - octet_length(answer);
        EXIT WHEN room <= 0 OR clock_timestamp() > enough;
    END LOOP;
    answers := array_to_string(given, ',');
END $$;

-- Stores the state, and wakes the clients that listen. They are told the new revision and the keys
-- that changed, or `*` if these are too many. Returns the state as it is stored.
CREATE OR REPLACE FUNCTION save(s state, before state) RETURNS state LANGUAGE plpgsql AS $$
DECLARE
    hidden_at bigint := (SELECT max(revision) FROM deletions);
BEGIN
    IF hidden_at IS NOT NULL THEN
        s.tidy_at := clock_timestamp();
    ELSIF s.tidy_at = 'infinity' AND s.pruned < s.revision THEN
        s.tidy_at := clock_timestamp() + interval '10 s';
    END IF;
    UPDATE head SET
        revision = s.revision, era = s.era, began = s.began, ahead = s.ahead, origin = s.origin,
        failed_over = s.failed_over, writer = pg_current_xact_id()::xid, compacted = s.compacted,
        pruned = s.pruned, written = s.written, expiry = s.expiry, tidy_at = s.tidy_at,
        round = s.round, generation = generation + (random() < 0.0625)::integer
    WHERE generation = (SELECT max(generation) FROM head);
    IF s.revision > before.revision THEN
        PERFORM pg_notify(s.channel, concat(s.revision, ' ', CASE
            WHEN s.era = before.era AND count(*) BETWEEN 1 AND 63 AND sum(length(key)) < 3500
                AND coalesce(hidden_at, 0) <= before.revision
            THEN string_agg(encode(key, 'hex'), ' ') ELSE '*'
        END))
        FROM (SELECT key FROM history WHERE revision > before.revision LIMIT 64) AS changed;
    END IF;
    RETURN s;
END $$;

-- Only the server draws the id of a session. So a delayed copy of an old batch can't bring back a
-- session that was pruned, and run again.
CREATE OR REPLACE FUNCTION begin_session(s state) RETURNS bigint LANGUAGE sql AS $$
    INSERT INTO sessions
    VALUES (
        ('x' || right(replace(gen_random_uuid()::text, '-', ''), 15))::bit(60)::bigint + 1,
        0, s.round, ''
    )
    RETURNING id
$$;

-- Whether a batch has yet to run. A client sends it again if the count of a range takes long. That
-- copy waits here for the first one, instead of counting from the start.
CREATE OR REPLACE FUNCTION is_new_batch(session_id bigint, number bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(id) FROM sessions WHERE id = session_id
    ORDER BY generation DESC LIMIT 1;
    RETURN FOUND AND number > (
        SELECT batch FROM sessions WHERE id = session_id ORDER BY generation DESC LIMIT 1
    );
END $$;

-- Runs a batch of commands once, however often it is sent: a client has one batch on its way at a
-- time, and numbers them. Without commands it only does the upkeep.
--
-- `void_callers` are the ids that the caller had when it found that writes of it were lost.
CREATE OR REPLACE FUNCTION write_batch(
    era bigint, seen bigint, caller bigint, void_callers bigint[], failover_wait_ms bigint,
    session_id bigint, number bigint, commands text
) RETURNS text LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_sort = off SET enable_incremental_sort = on SET jit = off SET lock_timeout = 0
AS $$
DECLARE
    parsed jsonb := commands;
    before state;
    s state;
    last_batch record;
    done record;
    given text := '';
    status text := 'done';
    -- Renewals need no disk, since all leases begin anew after a crash.
    is_durable boolean := void_callers <> '{}' OR parsed @? 'strict $[*][0] ? (@ != 70)';
    deletes_ranges boolean := has_delete_range(parsed);
BEGIN
    IF deletes_ranges THEN
        IF is_new_batch(session_id, number) THEN
            parsed := count_ahead(parsed);
        END IF;
    END IF;
    -- Waiters get an advisory lock in turn. Each statement after it sees the last holder's commit.
    PERFORM pg_advisory_xact_lock(1903521650, 'head'::regclass::oid::integer);
    SELECT * INTO STRICT before FROM state;
    s := keep_up(before, era, seen);
    IF deletes_ranges THEN
        PERFORM forget_outdated_counts(s);
    END IF;
    IF era <> s.era OR seen > s.revision THEN
        status := NULL;
    ELSIF void_callers <> '{}' THEN
        UPDATE leases SET is_void = true WHERE client = ANY (void_callers);
        s.failed_over := greatest(s.failed_over, s.began);
    END IF;
    IF status = 'done' AND commands <> '[]' THEN
        SELECT batch, generation INTO last_batch FROM sessions WHERE id = session_id
        ORDER BY generation DESC LIMIT 1;
        IF NOT FOUND THEN
            status := 'new session';
            given := begin_session(s);
        ELSIF number <= last_batch.batch THEN
            status := 'stored';
        ELSE
            done := run_commands(parsed, caller, failover_wait_ms, s);
            s := done.s;
            s.written := s.written + octet_length(commands);
            UPDATE sessions
            SET batch = number, round = s.round, answers = done.answers, generation = number / 16
            WHERE id = session_id AND generation = last_batch.generation;
            -- The reply is sent before the commit. A large one would wait for a frozen client,
            -- with the lock held.
            IF octet_length(done.answers) <= 16384 THEN
                given := done.answers;
            ELSE
                status := 'stored';
            END IF;
        END IF;
    END IF;
    IF s IS DISTINCT FROM before THEN
        s := save(s, before);
    END IF;
    IF NOT is_durable AND s.revision = before.revision THEN
        PERFORM set_config('synchronous_commit', 'off', true);
    ELSIF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    RETURN CASE WHEN status IS NULL THEN reply_to_stranger(s, era) ELSE reply(status, s, given) END;
END $$;

-- Returns the answers of a batch that has run, or the status 'missing'.
CREATE OR REPLACE FUNCTION stored_answers(era bigint, session_id bigint, number bigint) RETURNS text
LANGUAGE plpgsql STABLE SET lock_timeout = 0 AS $$
DECLARE
    s state;
    given text;
BEGIN
    SELECT * INTO STRICT s FROM state;
    SELECT answers INTO given FROM sessions WHERE id = session_id AND batch = number
    ORDER BY generation DESC LIMIT 1;
    IF NOT FOUND OR NOT s.is_same_era OR s.era <> era THEN
        RETURN reply('missing', s, '');
    END IF;
    RETURN with_send_timeout(reply('done', s, given));
END $$;
