"""What differs between Linux, macOS and Windows: clocks, files, sockets, signals and processes.

No other package names a call that only Linux has; `tools/platform_rules.py` checks that. A module
here asks whether a call exists rather than which system this is, so tests on Linux reach the code
for the other systems by hiding calls.
"""
