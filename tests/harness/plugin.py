"""The one plugin that `pyproject.toml` names. It loads the others."""

pytest_plugins = [
    f"tests.harness.{name}" for name in ("selection", "skips", "leftovers", "stalls", "ports")
]
