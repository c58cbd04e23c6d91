"""Makes a store a copy, seals a store, and lets a copy take over from its original.

`quorate.store.ownership` has the record and the invariants.
"""
