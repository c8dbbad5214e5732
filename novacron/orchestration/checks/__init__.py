"""Checks of hosts and of the cluster."""
