"""Background tasks, beside Procrastinate and Celery."""
