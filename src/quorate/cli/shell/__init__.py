"""The commands that `quorate --help` lists under "Set up your shell"."""
