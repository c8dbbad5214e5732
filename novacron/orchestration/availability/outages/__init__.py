"""Moves fail-over VMs off a host that is up, but has lost their storage or their link.

The component ``drains`` runs it. docs/internals/outages.md explains the rules and why they are safe.
"""
