"""Implements ``novacron database``; everything blocks, and a running node imports none of it.

``sqlite`` and ``postgresql`` implement ``operations``. Rows go from a snapshot (``tables``) into a
backup file (``writer``, ``reader``) or a database (``loader``).
"""
