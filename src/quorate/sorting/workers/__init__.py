"""The processes that do the tasks of a sort."""
