"""The work behind ``novacron database``: status, verify, migrate, backup, restore and copy.

``operations`` is the interface, and ``sqlite`` and ``postgresql`` implement it. Rows travel from a snapshot
(``tables``) into a backup file (``writer``, ``reader``) or into a database (``loader``). Everything blocks,
and a running node imports none of it.
"""
