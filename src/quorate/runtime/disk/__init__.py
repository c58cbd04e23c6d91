"""What a node keeps on disk beside its log, and the rules for errors and free space."""
