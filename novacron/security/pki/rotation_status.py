"""The rotation status: each node's latest report while the authority's key is replaced.

Each holder of the key keeps it in ``pki/rotation.json``. A report says which trust bundle a node has,
and which authority has issued its certificate. Only a newer one counts: a replay changes nothing.
"""

from __future__ import annotations

from novacron.data_directory import DataDirectory
from novacron.durable import remove_durably
from novacron.record import Record
from novacron.security.storage import disk_errors, held, read_document, write_document


class NodeReport(Record):
    number: int
    """The number of the trust bundle that the node has taken."""
    issuer: str
    """Hash of the key that issued the certificate with which it said so."""
    at: float
    """Seconds since the epoch."""

    def supersedes(self, before: NodeReport | None, issuing: str) -> bool:
        """*issuing*: hash of the key that issues now. A node that has reported with a certificate of
        that key does not go back to an older one."""
        if before is None or self.number != before.number:
            return before is None or self.number > before.number
        return before.issuer not in (self.issuer, issuing)


class RotationStatus:
    """Every method blocks on the disk."""

    def __init__(self, directory: DataDirectory) -> None:
        self.path = directory.pki / "rotation.json"
        self._lock_path = directory.pki / "rotation.lock"

    def read(self) -> dict[str, NodeReport]:
        """The reports by node. A damaged file counts as empty; a node reports again at its start.

        Raises:
          StorageFailedError: it cannot be read.
        """
        try:
            body = read_document(self.path) or {}
            return {
                str(node): NodeReport(int(number), str(issuer), float(at))
                for node, (number, issuer, at) in body["nodes"].items()
            }
        except (ValueError, KeyError, TypeError, AttributeError):
            return {}

    def note(self, node_id: str, found: NodeReport, issuing: str) -> None:
        """Store *found* if it :meth:`~NodeReport.supersedes`. Raises StorageFailedError."""
        with held(self._lock_path):
            known = self.read()
            if not found.supersedes(known.get(node_id), issuing):
                return
            known[node_id] = found
            body = {"version": 1, "nodes": {node: list(each) for node, each in known.items()}}
            write_document(self.path, body)

    def forget(self) -> None:
        """The rotation is over."""
        with disk_errors("remove", self.path):
            remove_durably(self.path)
