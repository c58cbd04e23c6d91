"""What users' statements may do on any connection of SQLite: rules and functions."""
