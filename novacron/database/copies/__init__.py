"""Implements ``novacron database``: status, verify, migrate, backup, restore and copy.

``operations`` is the interface; ``sqlite`` and ``postgresql`` implement it. Rows go from a snapshot
(``tables``) into a backup file (``writer``, ``reader``) or a database (``loader``). Everything
blocks, and a running node imports none of it.
"""
