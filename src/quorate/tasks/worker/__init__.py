"""A worker: it claims tasks, runs them, and looks after timers and the tasks of dead workers."""
