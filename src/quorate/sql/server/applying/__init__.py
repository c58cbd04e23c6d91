"""A follower applies the entries of the log to its file, row by row, and verifies them."""
