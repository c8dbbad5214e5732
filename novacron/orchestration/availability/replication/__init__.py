"""Replication: periodically copies a VM's disks to another node.

Begin with ``service.py``, which schedules the rounds. ``rounds.py`` sends one, and
``replica_store.py`` receives it.
"""
