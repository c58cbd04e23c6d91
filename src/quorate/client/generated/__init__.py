"""The blocking classes, which `python tools/blocking_classes.py` writes from the async ones."""
