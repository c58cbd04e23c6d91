-- The first tables of a store, to which the files upgrade_*.sql add. All names are relative: each
-- transaction sets the search path.
-- Every logged table has a primary key, or a publication of all tables would stop its updates.

-- One row. Only the holder of the store's advisory lock changes it, or any other table.
CREATE TABLE head (
    one boolean PRIMARY KEY,
    revision bigint NOT NULL,
    -- The first revision of the current era (see upkeep.sql), and when it began.
    era bigint NOT NULL,
    began timestamptz NOT NULL,
    -- An era begins at the time in microseconds, plus this.
    ahead bigint NOT NULL,
    -- The cluster, timeline, database and table in which the era began.
    origin text,
    -- When the store last went on from a copy that may lack acknowledged writes.
    failed_over timestamptz NOT NULL,
    -- The transaction that wrote this row. A row that was loaded from a dump has another xmin.
    writer xid,
    -- Reads and new watches can't go below `compacted`. The history is deleted later, so that
    -- open watches can finish it: it may be deleted up to `pruned`.
    compacted bigint NOT NULL,
    pruned bigint NOT NULL,
    -- The bytes of all requests so far.
    written bigint NOT NULL,
    -- No lease ends before `expiry`. At `tidy_at` the next round of pruning is due.
    expiry timestamptz NOT NULL,
    tidy_at timestamptz NOT NULL,
    round bigint NOT NULL,
    -- Any role can listen on any channel, and notifications name keys. So this name is random.
    channel text NOT NULL
) WITH (fillfactor = 10);

-- An unlogged table is empty after a crash, on a promoted standby, and in a restored snapshot.
CREATE UNLOGGED TABLE server_run (
    started timestamptz NOT NULL,
    database_id oid NOT NULL,
    table_id oid NOT NULL
);

-- This history never had the revisions between `previous_last` and `first`.
CREATE TABLE eras (first bigint PRIMARY KEY, previous_last bigint NOT NULL);

-- An index entry holds about 2,700 bytes, and a key up to 4,096. So the index has the key's
-- beginning, and a digest that tells longer keys apart.
CREATE TABLE keys (
    create_revision bigint NOT NULL,
    mod_revision bigint NOT NULL,
    version bigint NOT NULL,
    lease bigint NOT NULL,
    stem bytea NOT NULL,
    digest bytea NOT NULL,
    key bytea NOT NULL,
    value bytea NOT NULL,
    PRIMARY KEY (stem, digest)
) WITH (fillfactor = 80, autovacuum_vacuum_scale_factor = 0.02);
CREATE INDEX keys_by_lease ON keys (lease) WHERE lease <> 0;

-- A row for each change, with the version that it replaced. A deletion has version 0. Since no
-- row depends on an older one, a compaction simply deletes the oldest rows.
CREATE TABLE history (
    revision bigint NOT NULL,
    place bigint NOT NULL,
    create_revision bigint NOT NULL,
    version bigint NOT NULL,
    lease bigint NOT NULL,
    old_create_revision bigint,
    old_mod_revision bigint,
    old_version bigint,
    old_lease bigint,
    key bytea NOT NULL,
    value bytea NOT NULL,
    old_value bytea,
    PRIMARY KEY (revision, place)
) WITH (autovacuum_vacuum_scale_factor = 0.05);

CREATE TABLE leases (
    id bigint PRIMARY KEY,
    ttl_ms bigint NOT NULL,
    deadline timestamptz NOT NULL,
    -- The client that granted or renewed it last.
    client bigint NOT NULL,
    -- Whether writes of that client were lost. Then the lease only runs out.
    is_void boolean NOT NULL
) WITH (fillfactor = 50);
CREATE INDEX leases_by_deadline ON leases (deadline);

-- The last batch of each writing client, and its answer for a client that sends it again.
CREATE TABLE sessions (
    id bigint PRIMARY KEY,
    batch bigint NOT NULL,
    round bigint NOT NULL,
    answers text NOT NULL
) WITH (fillfactor = 30);

-- The state at each round of pruning.
CREATE TABLE rounds (
    round bigint PRIMARY KEY,
    at timestamptz NOT NULL,
    revision bigint NOT NULL,
    written bigint NOT NULL
);

-- The head, and whether its era still goes on.
CREATE VIEW state AS
SELECT head.*, (
    head.xmin = head.writer AND EXISTS (
        SELECT FROM server_run
        WHERE started = pg_postmaster_start_time()
            AND table_id = head.tableoid
            AND database_id = (SELECT oid FROM pg_database WHERE datname = current_database())
    )
) IS TRUE AS is_same_era
FROM head;

INSERT INTO head VALUES (
    true, 1, 0, now(), 0, NULL, '-infinity', NULL, 0, 0, 0, 'infinity', 'infinity', 0,
    'quorate_' || replace(gen_random_uuid()::text, '-', '')
);
