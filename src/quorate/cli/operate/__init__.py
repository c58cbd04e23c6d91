"""The commands that `quorate --help` lists under "Operate it"."""
