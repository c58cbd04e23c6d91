"""The commands that `quorate --help` lists under "Sort files"."""
