"""Files, sockets, clocks and threads behind ports, and the hosts that run the protocols."""
