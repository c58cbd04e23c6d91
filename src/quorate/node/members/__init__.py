"""A node among the other members: their addresses, messages, gossip, and who may take part."""
