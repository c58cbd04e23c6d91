-- What a store does by itself: it begins eras, ends leases and prunes its tables. PostgreSQL has no
-- timers, so this runs under the store's lock, in the first call that comes when it is due.

-- An era lasts while the same server process runs on the same data. The next one may lack the
-- newest writes: a standby may have lagged, and a restored snapshot looks just like a restart. So
-- each era begins at the time in microseconds. Revisions grow much slower than that, so it is above
-- all revisions that were handed out, also those of which this copy has never heard.
CREATE OR REPLACE FUNCTION begin_era(s state, seen bigint) RETURNS state LANGUAGE plpgsql AS $$
DECLARE
    clock bigint := date_part('epoch', clock_timestamp()) * 1000000;
    found_in text;
    is_copy boolean;
    database_id oid := (SELECT oid FROM pg_database WHERE datname = current_database());
BEGIN
    BEGIN
        -- The name of a WAL file begins with its timeline, which a promotion changes.
        found_in := concat_ws(
            '/', (pg_control_system()).system_identifier,
            left(pg_walfile_name(pg_current_wal_lsn()), 8), database_id, 'head'::regclass::oid
        );
    EXCEPTION WHEN insufficient_privilege OR feature_not_supported
        OR object_not_in_prerequisite_state THEN
        found_in := NULL;  -- Then every start counts as a failover.
    END;
    is_copy := (SELECT xmin = writer AND origin = found_in FROM head) IS NOT TRUE;
    s.began := clock_timestamp();
    IF is_copy AND s.era > 0 THEN
        s.failed_over := s.began;
    END IF;
    IF clock + s.ahead <= greatest(s.revision, seen) THEN
        -- The clock was set back, so go far beyond what is known.
        s.ahead := greatest(s.revision, seen) + 4294967296 - clock;
    END IF;
    s.era := clock + s.ahead;
    INSERT INTO eras VALUES (s.era, s.revision);
    DELETE FROM eras WHERE first <= (SELECT first FROM eras ORDER BY first DESC OFFSET 100 LIMIT 1);
    -- Older gaps are forgotten now, so nothing may be read there.
    s.compacted := greatest(s.compacted, (
        SELECT min(previous_last) FROM eras WHERE previous_last > 1 HAVING count(*) = 100
    ));
    s.revision := s.era;
    s.origin := found_in;
    DELETE FROM server_run;
    -- Logical replication may have written keys into them.
    DELETE FROM empty_ranges;
    INSERT INTO server_run VALUES (pg_postmaster_start_time(), database_id, 'head'::regclass);
    -- Nobody could renew a lease while the server was down, and the last renewals may be lost.
    UPDATE leases SET deadline = s.began + ttl_ms * interval '1 ms';
    s.expiry := coalesce((SELECT min(deadline) FROM leases), 'infinity');
    s.tidy_at := s.began + interval '10 s';
    s.is_same_era := true;
    RETURN s;
END $$;

CREATE OR REPLACE FUNCTION expire_leases(s state) RETURNS state LANGUAGE plpgsql AS $$
DECLARE
    moment timestamptz := clock_timestamp();
    ended bigint;
BEGIN
    -- The lower bound skips the old versions of renewed leases.
    FOR ended IN
        SELECT id FROM leases WHERE deadline BETWEEN s.expiry AND moment ORDER BY deadline LIMIT 500
    LOOP
        s.revision := end_lease(ended, s.revision);
        EXIT WHEN clock_timestamp() > moment + interval '200 ms';
    END LOOP;
    s.expiry := coalesce((SELECT min(deadline) FROM leases WHERE deadline >= s.expiry), 'infinity');
    RETURN s;
END $$;

-- History is kept for five minutes, or less if more than 512 MiB were written since. Sessions are
-- kept for 60 rounds, which is at least ten minutes even if the clock jumps.
CREATE OR REPLACE FUNCTION begin_round(s state) RETURNS state LANGUAGE plpgsql AS $$
DECLARE
    too_old timestamptz := clock_timestamp() - interval '5 min';
    reached bigint;
BEGIN
    s.round := s.round + 1;
    s.pruned := s.compacted;
    WITH gone AS (
        DELETE FROM rounds WHERE at <= too_old OR written < s.written - 536870912
        RETURNING revision
    )
    SELECT max(revision) INTO reached FROM gone;
    s.compacted := greatest(s.compacted, reached);
    IF s.revision > greatest(s.compacted, (SELECT max(revision) FROM rounds)) THEN
        INSERT INTO rounds VALUES (s.round, clock_timestamp(), s.revision, s.written);
    END IF;
    DELETE FROM sessions WHERE round < s.round - 60;
    DELETE FROM empty_ranges WHERE revision <= s.compacted;
    RETURN s;
END $$;

-- Does a part of a deletion, or else deletes a part of the old history, and says when to go on.
-- Other writers wait meanwhile.
CREATE OR REPLACE FUNCTION tidy(s state) RETURNS state LANGUAGE plpgsql AS $$
DECLARE
    deleted bigint;
BEGIN
    IF move_slice() THEN
        s.tidy_at := clock_timestamp();
        RETURN s;
    END IF;
    PERFORM FROM history WHERE revision <= s.pruned LIMIT 1;
    IF NOT FOUND THEN
        s := begin_round(s);
    END IF;
    DELETE FROM history WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM history WHERE revision <= s.pruned ORDER BY revision, place LIMIT 5000
    ));
    GET DIAGNOSTICS deleted = ROW_COUNT;
    IF deleted = 5000 AND EXISTS (SELECT FROM history WHERE revision <= s.pruned) THEN
        s.tidy_at := clock_timestamp();
    ELSIF s.pruned < s.revision THEN
        s.tidy_at := clock_timestamp() + interval '10 s';
    ELSE
        s.tidy_at := 'infinity';
    END IF;
    RETURN s;
END $$;

-- Does all that is due. `era` and `seen` are what the caller knows of the store.
CREATE OR REPLACE FUNCTION keep_up(s state, era bigint, seen bigint) RETURNS state
LANGUAGE plpgsql AS $$
BEGIN
    -- If a caller of an earlier era has seen revisions of this one, the clock was wrong.
    IF NOT s.is_same_era OR (era < s.era AND seen >= s.era) THEN
        s := begin_era(s, seen);
    END IF;
    IF s.expiry <= clock_timestamp() THEN
        s := expire_leases(s);
    END IF;
    IF s.tidy_at <= clock_timestamp() THEN
        s := tidy(s);
    END IF;
    RETURN s;
END $$;
