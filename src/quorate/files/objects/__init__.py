"""Files whose bytes are in an object store, and whose names are in any Store. No node is needed."""
