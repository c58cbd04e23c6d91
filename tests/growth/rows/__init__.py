"""The rows of the growth test. Each part has a module here, whose `PACKAGES` name its code."""

from importlib import import_module
from pkgutil import iter_modules

from tests.growth.row import Row

PARTS = {each.name: import_module(f"{__name__}.{each.name}") for each in iter_modules(__path__)}
ROWS = {
    f"{part}-{name}": each
    for part, module in PARTS.items()
    for name, each in vars(module).items()
    if isinstance(each, Row)
}
