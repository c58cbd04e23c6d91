"""What a transaction sends after its commit, and the messages of topics that it consumes."""
