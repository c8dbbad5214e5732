"""The state machine of a cluster whose hosts fail."""
