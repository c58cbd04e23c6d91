"""Finds out what an input is: its compression, its format, a CSV's dialect, header and types."""
