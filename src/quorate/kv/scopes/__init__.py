"""Scoped rights: who may use the keys of a top directory, or of a transaction."""
