"""`novacron cluster test`: proves a cluster with real guests, through the ordinary operations."""
