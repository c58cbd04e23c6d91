"""Compares the tables of the benchmarks with those of an earlier commit."""
