# The shop of an earlier release imports from this path, and type checkers don't see aliases.
from quorate.client.generated.sync_database import *  # noqa: F403
