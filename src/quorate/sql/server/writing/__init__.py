"""The leader runs writes, one after the other, and makes log entries of them."""
