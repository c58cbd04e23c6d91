"""Helpers for Python itself: its garbage collector, and the functions of users."""
