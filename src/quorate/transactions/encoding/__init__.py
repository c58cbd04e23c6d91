"""Turns arguments, results and functions into what another process can read."""
