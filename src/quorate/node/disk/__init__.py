"""A node's data directory: its layout and small files, and a disk that is full or hangs."""
