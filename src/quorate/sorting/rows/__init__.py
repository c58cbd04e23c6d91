"""Rows in memory: reads them, and encodes, hashes and orders their keys."""
