"""Helpers for tasks, threads and event loops."""
