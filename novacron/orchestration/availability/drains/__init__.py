"""Migrates all VMs off a node for maintenance, and brings them back afterwards.

Begin with ``drainer.py``. ``rebalancer.py`` runs a rebalance that an operator orders. The component
also runs ``availability/outages/`` and ``scheduler/balancing/``.
"""
