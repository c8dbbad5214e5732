"""Cluster commands: join, list, drain, rebalance, cluster state."""
