"""What a fake QEMU process has of disks: its command line, its guest's writes, and its commands."""

from __future__ import annotations

import contextlib
import errno
import itertools
import json
from functools import partial
from pathlib import Path

import trio

from tests.simulation.disks import ledger
from tests.simulation.disks.block_commands import CHANGES, QUERIES, BlockCommands
from tests.simulation.disks.block_graph import Device
from tests.simulation.disks.layers import BLOCK_BYTES, BlockError


class BlockLayer(BlockCommands):
    COMMANDS = frozenset({*QUERIES, *CHANGES})

    def __init__(self, storage, host, argv, directory):
        self._options = [*itertools.pairwise(argv)]
        self.vm_id = self._values("-uuid")[0]
        name = "".join(self._values("-name")).removeprefix("guest=").partition(",")[0]
        super().__init__(storage, host, f"the QEMU of {name or self.vm_id}", Path(directory))
        self.is_active = "-incoming" not in argv
        self.intruder = None
        """Another host's program that has written to a file before this guest has."""
        self.on_event = lambda name, data: None
        self.spawn = partial(storage.spawn, host, self.name)
        """Starts a task, which should freeze with the QEMU."""
        self._scopes = []
        self._has_begun = False
        self._numbers = {}
        self._unconfirmed = []
        self._requests, self._drained = 0, trio.Event()

    def _values(self, option):
        return [value for name, value in self._options if name == option]

    async def open_disks(self):
        try:
            for options in map(json.loads, self._values("-blockdev")):
                if options["driver"] == "file":
                    options = options | {"driver": "raw", "file": options}
                await self.mount_of(options).wait_reachable()
                self.named.add(self.open(options, is_active=self.is_active).name)
            for device in (json.loads(one) for one in self._values("-device") if one[0] == "{"):
                if "drive" in device:
                    self.devices[device["id"]] = Device(device["id"], self.node(device["drive"]))
            self.settle()
        except BaseException:
            self.close()
            raise

    def start_soon(self, function, *arguments):
        async def run():
            with scope:
                await function(*arguments)
            self._scopes.remove(scope)

        self._scopes.append(scope := trio.CancelScope())
        self.spawn(run)

    def close(self, *, is_clean=False):
        for scope in self._scopes:
            scope.cancel()
        super().close(is_clean=is_clean)

    async def execute(self, command, arguments=None):
        if command in QUERIES:
            result = await QUERIES[command](self, arguments or {})
            return {} if result is None else result
        await self.wait_reachable()
        try:
            await CHANGES[command](self, arguments or {})
        finally:
            with contextlib.suppress(BlockError):
                self.settle()
        return {}

    async def wait_reachable(self):
        """Wait until the mounts of all files answer, as a flush of all disks does."""
        while hung := [one for one in self.nodes.values() if not one.file.mount.is_reachable]:
            await hung[0].file.mount.wait_reachable()

    def _require_reachable(self):
        if not all(node.file.mount.is_reachable for node in self.nodes.values()):
            raise BlockError.of(errno.EIO)

    def inactivate(self):
        """Let go of the disks, at the end of a migration."""
        self._require_reachable()
        self._confirm_writes()
        for node in self.nodes.values():
            node.inactivate()
        self.is_active = self._has_begun = False

    def activate(self):
        """Take the disks, for ``cont``. Raises BlockError if another process has them."""
        for device in self.devices.values():
            device.status = "ok"
        if not self.is_active:
            self._require_reachable()
            for node in self.nodes.values():
                node.activate()
            self.settle()
            self.is_active = True

    @property
    def has_requests(self):
        return bool(self._requests)

    async def drained(self):
        while self._requests:
            await self._drained.wait()

    def _disks(self):
        found = {id.removeprefix("device-"): one for id, one in self.devices.items()}
        return {name: one for name, one in found.items() if not one.node.is_read_only}

    async def guest_write(self):
        """Write the next number to each disk, and flush it. Raises BlockError."""
        assert self.is_active, f"{self} runs its guest without its disks"
        self._confirm_writes()
        for name, device in self._disks().items():
            mount = device.node.file.mount
            try:
                self._requests += 1
                await mount.request(
                    partial(self._write, name, device, is_late=not mount.is_reachable)
                )
            except BlockError as exc:
                self._report(device, exc)
                raise
            for job in [*device.node.jobs]:
                await job.hold_guest()

    def _write(self, name, device, *, is_late):
        """The server gets the request. It ends here even if the process is frozen."""
        try:
            node = device.node
            node.file.read()  # It raises if the pool rejects this QEMU.
            if not self._has_begun and not is_late:
                self._has_begun, self._numbers = True, {}
                nodes = {name: one.node for name, one in self._disks().items()}
                self.storage.ledger.begin_writing(self, nodes)
            number = (self._numbers.get(name) or ledger.last_write(node.blocks())) + 1
            node.write({ledger.block_of(number): ledger.stamp(number, self.number)})
            self._numbers[name] = number
            device.counters.update(wr_operations=1, wr_bytes=BLOCK_BYTES)
            if self._has_begun:
                self._unconfirmed.append((name, device, number))
            # A guest that has had to wait learns the result only if it ever runs again.
            if not is_late:
                self._confirm_writes()
        finally:
            self._requests -= 1
            self._drained.set()
            self._drained = trio.Event()

    def _confirm_writes(self):
        writes, self._unconfirmed = self._unconfirmed, []
        for name, device, number in writes:
            self.storage.ledger.confirm(self, name, device.node, number)

    def _report(self, device, error):
        is_full = error.errno == errno.ENOSPC
        device.status = "nospace" if is_full else "failed"
        device.counters["failed_wr_operations"] += 1
        event = {"node-name": device.node.name, "operation": "write", "action": "stop"}
        self.on_event("BLOCK_IO_ERROR", event | {"nospace": is_full, "reason": str(error)})
