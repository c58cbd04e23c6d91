"""The commands that `quorate --help` lists under "Read and write data"."""
