"""What a node does for clients: it authenticates them, and answers their requests."""
