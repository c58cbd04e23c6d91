"""The ports on the real machine. `simulation` has the virtual ones."""
