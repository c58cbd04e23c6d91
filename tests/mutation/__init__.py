"""Mutation tests: they plant bugs in the product, and check that a seed or a test finds each."""
