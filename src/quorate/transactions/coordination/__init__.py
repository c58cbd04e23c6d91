"""Decides transactions and ends their parts, and tells what has become of them."""
