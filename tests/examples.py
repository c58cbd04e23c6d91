"""Which examples Hypothesis tries: all in `make proof`, a quarter of them in `make check`.

They depend only on the test and on the run's seed, not on earlier runs or on other tests.
"""

from __future__ import annotations

from typing import Final

from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants
from tests.seeds import SEED

LONG: Final = "long"
"""The profile that `make proof` chooses with `--hypothesis-profile`."""
SHARE: Final = 4


def load_short_profile() -> None:
    """Define both profiles, and use the short one unless pytest's option names another."""
    common = settings(
        # Not the current profile, which is another one in CI.
        settings.get_profile("default"),
        derandomize=not SEED,
        database=None,
        print_blob=True,
        # A busy machine may stop any example for a while.
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.register_profile(LONG, common)
    settings.register_profile("short", common, max_examples=100 // SHARE)
    settings.load_profile("short")
    # Hypothesis mixes in the constants of the modules that are imported by then, and has no setting
    # for that. A test would get other examples when it runs alone, or in another worker.
    assert hasattr(providers, "_get_local_constants")
    none = Constants()
    providers._get_local_constants = lambda: none


def share_of(count: int) -> int:
    """Return how many of `count` examples this run tries."""
    return count if settings.get_current_profile_name() == LONG else max(1, count // SHARE)
