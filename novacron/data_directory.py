"""The layout of a node's data directory."""

from __future__ import annotations

import os
import time
from pathlib import Path

from novacron.durable import fsync_directory, write_durably
from novacron.record import Record


class DataDirectory(Record):
    """Paths in the node's data directory. Only the quarantine methods touch the disk."""

    root: Path

    @property
    def lock(self) -> Path:
        return self.root / "lock"

    @property
    def identity(self) -> Path:
        return self.root / "identity.json"

    @property
    def members(self) -> Path:
        """The other nodes of the cluster and their addresses."""
        return self.root / "members.json"

    @property
    def cluster_settings(self) -> Path:
        """What ``novacron cluster init`` or ``cluster join`` has configured."""
        return self.root / "cluster-settings.json"

    @property
    def alerts(self) -> Path:
        """The pending and firing alerts, and what was delivered to their receivers."""
        return self.root / "alerts.json"

    @property
    def boot(self) -> Path:
        """Checkpoints, the undo journal, reports, the last known good configuration."""
        return self.root / "boot"

    @property
    def models(self) -> Path:
        """Versions of models that were trained here."""
        return self.root / "models"

    @property
    def secrets(self) -> Path:
        return self.root / "secrets"

    @property
    def pki(self) -> Path:
        return self.root / "pki"

    @property
    def audit(self) -> Path:
        return self.root / "audit"

    @property
    def database(self) -> Path:
        return self.root / "database"

    @property
    def state(self) -> Path:
        """This node's replica of the cluster state."""
        return self.root / "state"

    @property
    def voter_list(self) -> Path:
        """Proof that this node has been a cluster state member; backed up with the certificates."""
        return self.pki / "voters.json"

    @property
    def log(self) -> Path:
        return self.root / "log"

    @property
    def run(self) -> Path:
        """State of the running process only; a crash may leave it behind."""
        return self.root / "run"

    @property
    def quarantine_area(self) -> Path:
        return self.root / "quarantine"

    def quarantine(self, path: Path) -> Path:
        """Move an unreadable *path* into quarantine and return its new path. Raises OSError."""
        target = self._new_quarantine_path(path)
        os.rename(path, target)
        fsync_directory(self.quarantine_area)
        fsync_directory(path.parent)
        return target

    def quarantine_copy(self, path: Path) -> Path:
        """Copy a partly readable file into quarantine and return the copy's path. Raises OSError."""
        target = self._new_quarantine_path(path)
        write_durably(target, path.read_bytes())
        return target

    def _new_quarantine_path(self, path: Path) -> Path:
        if not self.quarantine_area.is_dir():
            self.quarantine_area.mkdir(mode=0o700, exist_ok=True)
            fsync_directory(self.root)
        stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        target = self.quarantine_area / f"{path.name}.{stamp}"
        attempt = 0
        while target.exists():
            attempt += 1
            target = self.quarantine_area / f"{path.name}.{stamp}.{attempt}"
        return target
