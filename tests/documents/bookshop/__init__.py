"""A Django application with a field of each kind, which the guide moves to PostgreSQL."""
