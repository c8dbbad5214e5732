"""The cluster state (ASS): a consistent key-value store shared by all nodes.

A single node stores it in a SQLite file. In a larger cluster etcd runs on some nodes, the voters,
and the others access it through a voter. A node's own status needs no consensus and is gossiped.
"""
