"""What only serves the formats, the nodes and the clients of earlier releases."""
