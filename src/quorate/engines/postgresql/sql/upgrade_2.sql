-- While any transaction of the database keeps a snapshot open, PostgreSQL keeps all versions of a
-- row, and a lookup walks them from the oldest on. So the primary key of a row that changes often
-- ends with a number that rises, and lookups take the highest. A `generation` rises only now and
-- then, since an update that changes no indexed column is cheaper.

-- Waiting for a dump would block all clients. The view is locked first, as reads do it.
SET LOCAL lock_timeout = '250ms';
ALTER VIEW state RESET (security_barrier);
ALTER TABLE head ADD generation bigint NOT NULL DEFAULT 0,
    DROP CONSTRAINT head_pkey, ADD PRIMARY KEY (generation);
ALTER TABLE sessions ADD generation bigint NOT NULL DEFAULT 0,
    DROP CONSTRAINT sessions_pkey, ADD PRIMARY KEY (id, generation);
ALTER TABLE leases DROP CONSTRAINT leases_pkey, ADD PRIMARY KEY (id, deadline);

CREATE OR REPLACE VIEW state AS
SELECT one, revision, era, began, ahead, origin, failed_over, writer, compacted, pruned, written,
    expiry, tidy_at, round, channel, (
        head.xmin = head.writer AND EXISTS (
            SELECT FROM server_run
            WHERE started = pg_postmaster_start_time()
                AND table_id = head.tableoid
                AND database_id = (SELECT oid FROM pg_database WHERE datname = current_database())
        )
    ) IS TRUE AS is_same_era
FROM head ORDER BY generation DESC LIMIT 1;

-- `keys` has no row in [low, high), so reads skip the deleted ones there (see deletions.sql). The
-- ranges don't overlap, and any of them may be forgotten.
CREATE UNLOGGED TABLE empty_ranges (
    low bytea NOT NULL,
    high bytea NOT NULL,
    revision bigint NOT NULL,
    PRIMARY KEY (low, revision)
);
CREATE INDEX empty_ranges_ascending ON empty_ranges (low, revision DESC);
