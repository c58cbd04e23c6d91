"""The parts of a `DatabaseConnection`."""
