"""Moves fail-over VMs off a host that is up, but has lost their storage or their link.

Begin with ``core.py``, which has the rules; docs/internals/outages.md explains why they are safe.
The component in ``availability/drains/`` runs this package.
"""
