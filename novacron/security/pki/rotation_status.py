"""Each node's latest report during a CA rotation.

Each CA key holder stores them in ``pki/rotation.json``. A report names the node's trust bundle and
the issuer of its certificate. Only newer reports count, so replays have no effect.
"""

from __future__ import annotations

from novacron.data_directory import DataDirectory
from novacron.durable import remove_durably
from novacron.record import Record
from novacron.security.storage import disk_errors, file_lock, read_document, write_document


class NodeReport(Record):
    number: int
    """The number of the node's trust bundle."""
    issuer: str
    """The key hash of the CA that issued the reporting certificate."""
    at: float  # seconds since the epoch

    def supersedes(self, before: NodeReport | None, issuing: str) -> bool:
        """Return whether this report is newer than *before*.

        A report from the current issuer, *issuing*, is never superseded by one from an older CA.
        """
        if before is None or self.number != before.number:
            return before is None or self.number > before.number
        return before.issuer not in (self.issuer, issuing)


class RotationStatus:
    """The file of node reports for a CA rotation. All methods block."""

    def __init__(self, directory: DataDirectory) -> None:
        self.path = directory.pki / "rotation.json"
        self._lock_path = directory.pki / "rotation.lock"

    def read(self) -> dict[str, NodeReport]:
        """Return the reports by node id. Raises StorageFailedError if the file cannot be read.

        A corrupt file counts as empty; nodes report again when they start.
        """
        try:
            body = read_document(self.path) or {}
            return {
                str(node): NodeReport(int(number), str(issuer), float(at))
                for node, (number, issuer, at) in body["nodes"].items()
            }
        except (ValueError, KeyError, TypeError, AttributeError):
            return {}

    def save_report(self, node_id: str, found: NodeReport, issuing: str) -> None:
        """Store a node's report if it is newer than the stored one. Raises StorageFailedError."""
        with file_lock(self._lock_path):
            known = self.read()
            if not found.supersedes(known.get(node_id), issuing):
                return
            known[node_id] = found
            body = {"version": 1, "nodes": {node: list(each) for node, each in known.items()}}
            write_document(self.path, body)

    def clear(self) -> None:
        with disk_errors("remove", self.path):
            remove_durably(self.path)
