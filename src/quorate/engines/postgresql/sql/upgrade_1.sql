-- The keys of a range, or else of a lease, that were written before `revision` are deleted, though
-- their rows are still in `keys` (see deletions.sql).
CREATE TABLE deletions (
    revision bigint NOT NULL,
    -- The places in the history of its first key, and of the next that is moved there.
    place bigint NOT NULL,
    next_place bigint NOT NULL,
    -- It rises as the rows are moved.
    low bytea,
    high bytea,
    lease bigint,
    PRIMARY KEY (revision, place)
) WITH (fillfactor = 10);

-- The longest ttl above 10 s with which each lock was ever taken. Locks are known by a short digest
-- of their names, which bounds the table.
CREATE TABLE lock_ttls (digest bytea PRIMARY KEY, ttl_ms bigint NOT NULL);

DROP FUNCTION IF EXISTS refuse_lease(bigint, bigint), refuse_steps(jsonb[], state, bigint),
    enqueue(jsonb, bigint, bigint);
