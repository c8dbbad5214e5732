"""The node's database, on SQLite or PostgreSQL.

``store`` is the interface, ``sqlite`` and ``postgresql`` implement it, and ``component`` opens one of
them at boot. ``copies`` is behind ``novacron database``: status, backup, restore. Machines and tasks
of this host are in a file of their own, ``host_records``.
"""

from __future__ import annotations

from novacron.database.component import Database
from novacron.database.store import Reader, Store

__all__ = ["Database", "Reader", "Store"]
