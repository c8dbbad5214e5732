"""Guest networks: their records in the cluster state, and each node's share of them."""
