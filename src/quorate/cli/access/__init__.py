"""The commands that `quorate --help` lists under "Control access"."""
