"""The life of a copy: it is loaded, kept under checksums, compared, and recovered."""
