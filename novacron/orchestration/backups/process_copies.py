"""The cluster's copy of each node's record of its restic processes.

A data directory that is restored from a backup lacks the records made since. Without the copies,
nobody could tell that the restic which held a lock when the host failed has ended.
"""

from __future__ import annotations

import hashlib
import socket
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from novacron.cluster.collections.collection import BOOKKEEPING, Collection, SharedRecord
from novacron.orchestration.host.context import NodeContext
from novacron.vm.backups.processes import Process

MACHINE_ID = Path("/etc/machine-id")


class ResticProcess(SharedRecord):
    """The key is the name of the node's own record."""

    node: str
    installation: str
    process: Process


RESTIC_PROCESSES = Collection("restic-processes", ResticProcess, BOOKKEEPING)


class ClusterCopies:
    """Implements :class:`ProcessCopies`. No backup waits for a quorum on its account."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._cluster = context.cluster

    @cached_property
    def _installation(self) -> str:
        """A data directory may be restored to another host while the first one is still pruning."""
        machine = b""
        with suppress(OSError):
            machine = MACHINE_ID.read_bytes()
        return hashlib.sha256(socket.gethostname().encode() + b"\0" + machine).hexdigest()[:32]

    def put(self, name: str, process: Process) -> None:
        own = self._context.own.id
        copy = ResticProcess(node=own, installation=self._installation, process=process)
        self._cluster.publish(RESTIC_PROCESSES, name, lambda _: copy)

    def drop(self, name: str) -> None:
        self._cluster.publish(RESTIC_PROCESSES, name, lambda _: None)

    def read(self) -> dict[str, Process]:
        return {
            name: copy.process
            for name, copy in self._cluster.view(RESTIC_PROCESSES).items()
            if (copy.node, copy.installation) == (self._context.own.id, self._installation)
        }

    def drop_of_removed_nodes(self) -> None:
        nodes = {self._context.own.id, *(node.id for node in self._context.peers.all_nodes())}
        if self._cluster.is_synchronized:
            for name, copy in list(self._cluster.view(RESTIC_PROCESSES).items()):
                if copy.node not in nodes:
                    self.drop(name)
