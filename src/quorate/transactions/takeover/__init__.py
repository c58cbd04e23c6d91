"""Ends the transactions and plans of other processes: by a worker, a node or an operator."""
