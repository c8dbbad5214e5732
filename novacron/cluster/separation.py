"""Making a node of its own of a copied data directory."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

from novacron.cluster.errors import LivedNodeError
from novacron.cluster.join import identity
from novacron.config.schema import Settings
from novacron.data_directory import DataDirectory
from novacron.database.sqlite.schema import change_owner
from novacron.durable import remove_durably, write_durably
from novacron.environment.identity import encode_identity, new_node_id
from novacron.lock import DataDirectoryLock
from novacron.record import Record
from novacron.security.errors import storage_failure
from novacron.units import NodeId


class Separated(Record):
    before: str
    """The id that stays the original's."""
    node_id: str
    had_joined: bool
    """Whether the original is of another node's authority, which this one has to join anew."""
    outside: bool
    """Whether its certificate comes from outside, and has to be issued for the new id."""
    set_aside: tuple[str, ...]


def separate(
    directory: DataDirectory, settings: Settings, *, now: Callable[[], float] = time.time
) -> Separated:
    """Give the node of *directory* an id of its own, and set aside what is the original's alone: its
    certificates, its name and address in the cluster, and the transfers that it goes on with. Blocks.

    Cut short anywhere, the node does not boot, or boots as it was; the same again finishes it.

    Raises:
      DataDirectoryBusyError: the node runs.
      LivedNodeError: the configuration holds on to the present id.
      CertificateError: the present one is damaged.
      DatabaseError, StorageFailedError: the disk refuses.
    """
    configured = settings.system.node_id
    lock = DataDirectoryLock(directory, "novacron identity new")
    try:
        before = identity(directory, None, now())
        if configured == before:
            raise LivedNodeError(
                "this node keeps its id",
                why=f"the configuration asks for node {configured}",
                remedy="remove system.node_id, or set it to the id that this node is to have",
                key="system.node_id",
            )
        node_id = NodeId(configured or new_node_id())
        had_joined = (directory.pki / "joined.json").exists()
        database = Path(settings.database.path or directory.database / "novacron.db")
        if database.exists():
            change_owner(database, node_id, now())
        path = directory.identity
        try:
            write_durably(path, encode_identity(node_id, round(now(), 3)))
            path = directory.run / "node.json"
            if path.exists():
                remove_durably(path)
            set_aside = []
            for path in (directory.pki, directory.root / "dwcp", directory.cluster_settings):
                if path.exists():
                    set_aside.append(str(directory.quarantine(path)))
        except OSError as exc:
            raise storage_failure("write", path, exc) from exc
    finally:
        lock.release()
    outside = bool(settings.security.certificate)
    return Separated(before, str(node_id), had_joined, outside, tuple(set_aside))
