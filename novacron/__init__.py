"""NovaCron: the node runtime of a distributed VM management system for bare-metal hosts."""

__version__ = "0.3.0"
"""Duplicates the version in pyproject.toml, because reading package metadata costs 15 ms."""
