"""Commands about the nodes of a cluster: join, list, drain, rebalance, shared state."""
