"""Measures and logs what a process does."""
