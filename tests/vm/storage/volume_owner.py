"""A VM's record and a bare QEMU, for tests of pool drivers."""

from __future__ import annotations

import contextlib
import json
import subprocess
import tempfile
from pathlib import Path

import trio

from novacron.units import KIB
from novacron.vm.qemu import disk_io, local_processes, passed_devices
from novacron.vm.qemu.qmp import QmpMonitor
from novacron.vm.storage.device_chains import device_node
from novacron.vm.storage.volumes import new_name

VM = "0a"
BLOCK = 64 * KIB


class BareQemu:
    id, name = VM, "db"

    def __init__(self, monitor, process, directory):
        self.directory = directory
        self.execute = monitor.execute
        self.process = process

    async def refresh_disks(self):
        """It reports no disk errors, so it keeps no names."""

    async def file_options(self, path):
        return disk_io.of_command_line(local_processes.command_line(self.process.pid)).file_options(
            path
        )

    async def device_options(self, path):
        await passed_devices.pass_to_running(self.execute, node := device_node(path))
        return node

    async def add_disk_from_descriptors(self, node):
        await passed_devices.pass_to_running(self.execute, node)
        await self.execute("blockdev-add", node)
        await self.execute(
            "device_add", {"driver": "virtio-blk-pci", "id": "root", "drive": "disk-root"}
        )


class Owner:
    """One disk and its snapshots, with the bytes that each must have. A volume is addressed in blocks."""

    def __init__(self, driver, blocks=64):
        self.driver = driver
        self.guest = None
        self.disk = new_name(VM, "root")
        self.expected = {self.disk: bytes(blocks * BLOCK)}

    async def create(self):
        await self.driver.create(self.disk, len(self.expected[self.disk]))
        return self

    def needed(self):
        return set(self.expected)

    async def rename(self, old, new):
        if old in self.expected:
            self.expected[new] = self.expected.pop(old)
        self.disk = new if self.disk == old else self.disk

    async def confirm(self):
        """No other node can take it."""

    withdraw = confirm

    @contextlib.asynccontextmanager
    async def paused(self):
        yield  # its guest never runs

    async def write(self, first, count, byte, *, flush=True):
        start, length = first * BLOCK, count * BLOCK
        pattern = f"-P {byte}" if byte else "-z -u"
        commands = [f"write {pattern} {start} {length}", *["flush"] * flush]
        if self.guest is None:
            options = [word for command in commands for word in ("-c", command)]
            await trio.run_process(
                ["qemu-io", "-d", "unmap", *options, self._json(self.disk)], capture_stdout=True
            )
        for command in commands if self.guest else ():
            line = {"command-line": f'qemu-io -d root/virtio-backend "{command}"'}
            assert await self.guest.execute("human-monitor-command", line) == ""
        old = self.expected[self.disk]
        self.expected[self.disk] = old[:start] + bytes([byte]) * length + old[start + length :]

    async def snapshot(self):
        """Returns the snapshot's volume."""
        frozen = self.disk
        await self.restore(frozen)
        if self.guest is not None:
            actions = await self.driver.switch_actions(self.guest, frozen, self.disk)
            await self.guest.execute("transaction", {"actions": actions}, within=60)
        else:
            await self.driver.copy_bitmaps(frozen, self.disk)
        return frozen

    async def restore(self, snapshot):
        """The volume that was written so far stays, as another snapshot."""
        self.disk = new_name(VM, "root")
        await self.driver.create_overlay(self.disk, snapshot)
        self.expected[self.disk] = self.expected[snapshot]

    async def delete_snapshot(self, name):
        self.expected.pop(name, None)
        await self.driver.merge_unneeded_overlays(VM, self, [name])

    def content(self, name):
        with tempfile.TemporaryDirectory() as directory:
            raw = Path(directory) / "raw"
            subprocess.run(["qemu-img", "convert", "-U", self._json(name), raw], check=True)
            return raw.read_bytes()

    def check(self):
        assert [name for name, data in self.expected.items() if self.content(name) != data] == []

    def _json(self, name):
        return "json:" + json.dumps(self.driver.blockdev(name))

    @contextlib.asynccontextmanager
    async def running(self):
        """QEMU is killed at the end, so that only what it has flushed counts."""
        await self.driver.prepare_writing(self.disk)
        node = self.driver.blockdev(self.disk) | {"node-name": "disk-root"}
        with tempfile.TemporaryDirectory() as directory:
            socket = Path(directory) / "qmp"
            command = ["qemu-system-x86_64", "-nodefaults", "-display", "none", "-S", "-m", "16"]
            command += ["-qmp", f"unix:{socket},server=on,wait=off"]
            if not self.driver.capabilities.block_devices:
                command += ["-blockdev", json.dumps(node)]
                command += ["-device", "virtio-blk-pci,id=root,drive=disk-root"]
            process = await trio.lowlevel.open_process(
                command, stdout=subprocess.DEVNULL, cwd=directory
            )
            try:
                monitor = None
                while monitor is None:
                    assert process.poll() is None
                    await trio.sleep(0.01)
                    with contextlib.suppress(OSError):
                        monitor = await QmpMonitor.open(
                            local_processes, socket, lambda *event: None, timeout_seconds=60
                        )
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(monitor.listen)
                    self.guest = BareQemu(monitor, process, Path(directory))
                    if self.driver.capabilities.block_devices:
                        await self.guest.add_disk_from_descriptors(node)
                    yield self.guest
                    nursery.cancel_scope.cancel()
            finally:
                self.guest = None
                process.kill()
                with trio.CancelScope(shield=True):
                    await process.wait()
