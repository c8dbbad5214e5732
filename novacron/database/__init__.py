"""The node's database, on SQLite or PostgreSQL.

``store`` is the interface, ``sqlite`` and ``postgresql`` implement it, and ``component`` opens one
at boot. ``copies`` implements ``novacron database`` status, backup and restore. This host's VMs and
tasks are in a separate file, ``host_records``.
"""

from novacron.database.component import Database
from novacron.database.store import Reader, Store

__all__ = ["Database", "Reader", "Store"]
