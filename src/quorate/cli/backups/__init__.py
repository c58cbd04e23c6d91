"""The commands that `quorate --help` lists under "Back up and move data"."""
