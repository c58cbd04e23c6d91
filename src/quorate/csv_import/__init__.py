"""Reads the CSV files that people have, and inserts their rows into a table of a database."""
