"""The commands that `quorate --help` lists under "Run a cluster"."""
