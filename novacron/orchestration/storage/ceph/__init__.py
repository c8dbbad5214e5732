"""Adds and removes the cluster's Ceph pools. Their driver is in ``vm/storage/rbd/``.

Begin with ``pools.py``.
"""
