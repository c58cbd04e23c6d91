"""Moves a store to another engine together with its files and maps. `quorate migrate` runs it.

`quorate.migration` copies the keys. This package decides what else must move, refuses a move that
would strand data, and runs the parts in order.
"""
