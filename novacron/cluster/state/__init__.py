"""The shared state of a cluster (ASS): decisions that all nodes see alike.

A cluster of one keeps it in a SQLite file of its own. Where more nodes are there, etcd keeps it on some of
them, the voters, and the others ask one of those over their sessions. What a node says of itself needs no
decision, and goes by gossip.
"""
