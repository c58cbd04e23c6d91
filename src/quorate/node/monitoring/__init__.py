"""What a node tells operators: health, metrics, the timeline, and its pages over HTTP."""
