"""What the store keeps about transactions, and the coordinator that decides by these records."""
