"""Moves VMs off a node: all of them for a drain, or some to rebalance the cluster."""
