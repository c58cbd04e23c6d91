"""An additional process that serves etcd's clients. `quorate serve --gateway-workers` starts it."""

from __future__ import annotations

import sys

from quorate.cli.options import configure_logs
from quorate.gateways.etcd.server import work
from quorate.platforms import loops


def main() -> None:
    """Serve until the node ends. The arguments are two file descriptors from the node."""
    configure_logs()
    listener, channel = (int(number) for number in sys.argv[1:])
    loops.run(work(listener, channel))


if __name__ == "__main__":
    main()
