"""The engine for PostgreSQL, beside what people use on the same PostgreSQL."""
