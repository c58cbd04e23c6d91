"""The outbox: a task is a row in the application's transaction, until a worker moves it."""
