"""Records that have one writer each and go from node to node: they need no majority."""
