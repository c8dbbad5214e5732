"""What the handlers of requests share."""

from __future__ import annotations

import logging
import os
import select
import socket
import threading
from pathlib import Path
from typing import Any

from novacron.errors import NovaCronError
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.lvm.service.archive import Archive
from novacron.vm.storage.lvm.service.devices import Devices
from novacron.vm.storage.lvm.service.groups import HostGroup
from novacron.vm.storage.lvm.service.mapper import Mapper
from novacron.vm.storage.lvm.service.mappings import Mappings
from novacron.vm.storage.lvm.service.messages import UNIT
from novacron.vm.storage.lvm.service.search import Search

log = logging.getLogger("novacron.lvm-service")

MAX_GROUPS = 256


class Host:
    """*directory* may be emptied by a boot, *nodes* must be, and *state* should outlast it."""

    def __init__(
        self,
        directory: Path,
        state: Path,
        nodes: Path,
        owner: int,
        devices: Devices,
        mapper: Mapper,
    ) -> None:
        self.directory = directory
        self.state = state
        self.archives = state / "metadata"
        self.nodes = nodes
        self.owner = owner
        self.devices = devices
        self.mapper = mapper
        self.parts: dict[type, Any] = {}
        """What other modules of handlers keep, by its type."""
        self._search = Search(devices)
        self._lock = threading.Lock()
        self._groups: dict[str, tuple[HostGroup, Mappings]] = {}
        self._sweeps: dict[str, threading.Thread] = {}

    def group(self, uuid: str) -> HostGroup:
        return self._entry(uuid)[0]

    def mappings(self, uuid: str) -> Mappings:
        return self._entry(uuid)[1]

    def sweep(self) -> bool:
        """Begin to tidy each group's mappings, in a thread of its own; return if there are any."""
        groups = {group for group, _ in self.mapper.mapped()}
        self._sweeps = {uuid: sweep for uuid, sweep in self._sweeps.items() if sweep.is_alive()}
        with_nodes = {path.parent.name for path in self.nodes.glob("*/*")}
        for uuid in (groups | with_nodes) - self._sweeps.keys():
            self._sweeps[uuid] = threading.Thread(target=self._sweep, args=[uuid], daemon=True)
            self._sweeps[uuid].start()
        return bool(groups)

    def _sweep(self, uuid: str) -> None:
        try:
            self.mappings(uuid).sweep()
        except (NovaCronError, OSError) as exc:
            log.warning("cannot check the mappings of %s: %s", uuid, exc)

    def _entry(self, uuid: str) -> tuple[HostGroup, Mappings]:
        with self._lock:
            if uuid not in self._groups:
                if len(self._groups) >= MAX_GROUPS:
                    self._forget_those_never_found()
                directory, archive = self.directory / "groups" / uuid, Archive(self.archives / uuid)
                group = HostGroup(uuid, directory, archive, self.devices, self._search)
                mappings = Mappings(group, self.mapper, self.nodes / uuid, self.owner)
                self._groups[uuid] = group, mappings
            return self._groups[uuid]

    def _forget_those_never_found(self) -> None:
        self._groups = {
            uuid: entry for uuid, entry in self._groups.items() if os.path.isdir(entry[0].directory)
        }
        if len(self._groups) >= MAX_GROUPS:
            raise VmUnavailableError(
                "the LVM service cannot serve another volume group",
                why=f"it serves {MAX_GROUPS} already",
                remedy=f"remove a pool, then run systemctl restart {UNIT}",
            )


class Call:
    """One request that is being served."""

    def __init__(self, host: Host, connection: socket.socket) -> None:
        self.host = host
        self._connection = connection

    def check_client(self) -> None:
        """Raise ConnectionError if the client has left: its turn may have passed on.

        Call it with the group's lock held, before each write. Then either the write does not start,
        or the node sees the lock when it asks what is still running.
        """
        poll = select.poll()
        poll.register(self._connection, select.POLLRDHUP)
        if poll.poll(0):
            raise ConnectionAbortedError("the client has left")
