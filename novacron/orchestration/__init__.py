"""The VM layer: what a node does with VMs, in wings that docs/internals/architecture.md draws.

A wing imports only the wings below it. ``component.py`` opens this host's records and tasks, and
``feature.py`` is the base of every other component. Begin with ``vms/``.
"""
