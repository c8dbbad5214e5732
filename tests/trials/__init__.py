"""Whole clusters of real nodes, each in a network namespace, under faults and through an upgrade."""
