"""Measures the load of hosts and VMs, and plans and runs the migrations that balance it.

Begin with ``automatic.py``, which orders the migrations. ``meter.py`` measures the load. The
component in ``availability/drains/`` runs this package.
"""
