"""The commands that `quorate --help` lists under "Coordinate programs"."""
