"""Storage pools at node level: their state, which nodes share them, and `pool check`."""
