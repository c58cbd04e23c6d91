"""Automatic undo: local transactions that commit at once, and can be undone for a while.

`branch` is what others use. `driver` passes each statement to a `session`, which lets the database
say what it has changed: by `returning`, `pinning`, `inserts` or `triggers`. `records` keeps these
`changes` in the same database, and `restore` puts the rows back. See docs/internals/undo.md.

Since a table may lack the triggers, the connection also checks which tables a statement could have
written (`functions`). Values are recorded as text, or as SQLite's own values, so they don't depend
on a driver's converters.
"""
