"""Makes the engines, connections and ORMs of a program parts of its transactions."""

from typing import Final

NAME_OPTION: Final = "quorate_name"
"""The execution option of an engine that names its database."""
