"""API tokens that every node of the cluster accepts."""
