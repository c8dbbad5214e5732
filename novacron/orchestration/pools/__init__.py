"""Storage pools as the node offers them: their state, who shares them, and `pool check`."""
