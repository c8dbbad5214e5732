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
        """The path of the lock file that admits one node."""
        return self.root / "lock"

    @property
    def identity(self) -> Path:
        """The path of the file with the node's id."""
        return self.root / "identity.json"

    @property
    def members(self) -> Path:
        """The file that lists the cluster's other nodes and their addresses."""
        return self.root / "members.json"

    @property
    def cluster_settings(self) -> Path:
        """The file with what ``novacron cluster init`` or ``cluster join`` has configured."""
        return self.root / "cluster-settings.json"

    @property
    def alerts(self) -> Path:
        """The file of pending and firing alerts, and of what was delivered to receivers."""
        return self.root / "alerts.json"

    @property
    def boot(self) -> Path:
        """The directory of boot checkpoints, the undo journal, reports and the last good config."""
        return self.root / "boot"

    @property
    def early_failure(self) -> Path:
        """The cause of the last boot's failure, if it came too early for a boot report."""
        return self.boot / "early-failure.json"

    @property
    def models(self) -> Path:
        """The directory of the models that were trained on this node."""
        return self.root / "models"

    @property
    def secrets(self) -> Path:
        """The directory of the node's secrets."""
        return self.root / "secrets"

    @property
    def pki(self) -> Path:
        """The directory of certificates and keys."""
        return self.root / "pki"

    @property
    def audit(self) -> Path:
        """The directory of the audit log."""
        return self.root / "audit"

    @property
    def database(self) -> Path:
        """The directory of the local database."""
        return self.root / "database"

    @property
    def state(self) -> Path:
        """The directory of this node's replica of the cluster state."""
        return self.root / "state"

    @property
    def voter_list(self) -> Path:
        """The file proving that this node was a cluster state member; backed up with the PKI."""
        return self.pki / "voters.json"

    @property
    def log(self) -> Path:
        """The directory of log files."""
        return self.root / "log"

    @property
    def run(self) -> Path:
        """The directory of the running process's state; a crash may leave it behind."""
        return self.root / "run"

    @property
    def reserve(self) -> Path:
        """The directory of the files that set space aside for a full disk."""
        return self.root / "reserve"

    @property
    def quarantine_area(self) -> Path:
        """The directory to which corrupt files are moved."""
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
        """Return an unused, timestamped path to which a corrupt file can be moved."""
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
