"""``cluster shutdown``: shuts down all guests in their order, then stops all nodes.

Begin with ``coordinator.py``, the task that drives ``local.py`` on each node. The shutdown of a
single host is in ``vms/host_shutdown.py``.
"""
