"""The commands that `quorate --help` lists under "Run background tasks"."""
