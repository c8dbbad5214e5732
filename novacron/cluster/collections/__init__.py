"""Typed records in the cluster state, replicated to disk on every node.

``collection``   declares a record type
``service``      reads and writes records, and keeps the local replica current
``local_copy``   the file that holds the replica
"""
