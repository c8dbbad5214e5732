"""A guest that writes to a large disk of the VM db while the node merges or moves it."""

import contextlib

import trio

from novacron.units import GIB, KIB
from novacron.vm.storage import nbd
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.disk_contents import assert_clean
from tests.orchestration.qemu_host import state
from tests.vm.storage.sparse_disks import Reference
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

DEVICE = "-d device-root/virtio-backend"


class WritingGuest:
    """Writes through the guest's device between all of the node's steps, unless it is paused."""

    def __init__(self, parts, path):
        self.attach(parts)
        self._reference = Reference(path)
        self._count = 0
        self._order = trio.Lock()
        self.pauses = []
        """The QMP commands and NBD writes during each pause."""

    def attach(self, parts):
        # Its commands would cause writes beside the node's steps, and so in a pause too.
        parts.stop_work("sample usage")
        self._parts = parts
        self._guest = parts.power.guest_of(vm_named(parts.inventory, "db"))
        self._execute = self._guest.execute

    async def qemu_io(self, command, where=DEVICE):
        line = {"command-line": f'qemu-io {where} "{command}"'}
        assert not await self._execute("human-monitor-command", line, within=DEADLINE)

    async def write(self, *commands):
        for command in commands:
            async with self._order:
                await self.qemu_io(command)
                self._reference.note(command)

    async def _write_next(self, offset):
        self._count += 1
        await self.write(f"write -P {self._count % 200 + 10} {offset} 4K")

    @contextlib.contextmanager
    def writing(self, monkeypatch):
        nbd_write, raced, is_paused, steps = nbd.Export.write, set(), False, 0

        async def execute(command, arguments=None, **options):
            nonlocal is_paused, steps
            if command == "stop":
                is_paused = True
                self.pauses.append([])
            if is_paused:
                self.pauses[-1].append((command, arguments))
            elif steps < 200:  # On a slow host, the node polls any number of times.
                steps += 1
                await self._write_next(steps % 4 * 200 * GIB + steps * 36 * KIB)
            is_paused = is_paused and command != "cont"
            return await self._execute(command, arguments, **options)

        async def write_too_late(export, offset, data):
            """The guest overwrites what the node has just read."""
            if is_paused:
                self.pauses[-1].append(("NBD write", None))
            elif offset not in raced:
                raced.add(offset)
                await self._write_next(offset)
            await nbd_write(export, offset, data)

        with monkeypatch.context() as patch:
            patch.setattr(self._guest, "execute", execute)
            patch.setattr(nbd.Export, "write", write_too_late)
            yield
        assert raced

    def assert_paused_only_to_switch(self):
        [pause] = self.pauses
        assert not {"block-commit", "blockdev-backup", "NBD write"} & {name for name, _ in pause}
        assert all(job["sync"] == "none" for name, job in pause if name == "blockdev-mirror")

    async def assert_disk(self, most_bytes):
        """The disk has every write, and QEMU has nothing left of the copy."""
        await assert_clean(self._parts)
        await self.qemu_io("flush")
        [disk] = [one for one in vm_named(self._parts.inventory, "db").disks if one.name == "root"]
        driver = driver_for(self._parts.pools, disk.pool)
        await driver.prepare(disk.file)
        await self._reference.assert_equals(driver.blockdev(disk.file))
        assert await driver.chain_bytes(disk.file) <= most_bytes
        assert state(self._parts, "db")["state"] == "running"
        nodes = await self._execute("query-named-block-nodes", {"flat": True})
        assert not [node for node in nodes if node["node-name"].startswith("move-")]
        assert not [one for node in nodes for one in node.get("dirty-bitmaps", ())]
        assert await self._execute("query-block-exports") == await self._execute("query-jobs") == []
        # A replica's round needs the NBD server.
        await self._execute("nbd-server-start", {"addr": {"type": "unix", "data": {"path": "n"}}})
        await self._execute("nbd-server-stop")
