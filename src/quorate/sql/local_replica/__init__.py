"""A program's own read-only replica of a database: see `follower.LocalReplica`."""
