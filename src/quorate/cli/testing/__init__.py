"""The commands that `quorate --help` lists under "Test"."""
