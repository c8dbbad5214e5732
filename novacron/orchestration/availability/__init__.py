"""Keeps VMs running when their host is lost, cut off or drained.

Begin with ``failover/``, which restarts the VMs of a lost node from a shared pool or from what
``replication/`` has copied. ``outages/`` moves VMs off a host that has lost a pool or a link, and
``drains/`` empties a host on request. ``fence/`` decides when a takeover is safe.
"""
