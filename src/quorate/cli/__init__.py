"""The command line: `main` finds the command, which is a module in the folder of its heading."""

from quorate.aliases import install_aliases

install_aliases()
