"""One call at a time, with the usual blocking client of each system."""
