"""A source in the test's own process, for what a node decides about imports, whatever the driver.

Its VMs are records that run no guest. Their disks are files, which a real qemu-nbd serves.
"""

from __future__ import annotations

import contextlib
import math
import socket
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.orchestration.imports.sources import registry
from novacron.orchestration.vms.live_copies import links
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnresponsiveError
from novacron.vm.sources import keys, link
from novacron.vm.sources.descriptors import read_foreign, with_sizes
from novacron.vm.sources.driver import Driver
from novacron.vm.sources.libvirt_domains import Domain
from novacron.vm.sources.link_process import LinkProcess
from novacron.vm.sources.model import (
    Address,
    Blocker,
    Firmware,
    Guard,
    Inspection,
    Mark,
    SourceDisk,
    SourceVm,
    Startup,
    State,
)
from novacron.vm.sources.shell import short_path
from tests.vm.sources.libvirt_lab import domain_xml

# It takes the listening socket as from systemd, so that no client can come too early.
_SERVE = 'LISTEN_FDS=1 LISTEN_PID=$$ exec qemu-nbd -rt --shared=8 -f raw "$0" 3<&0 </dev/null'


@dataclass
class Original:
    descriptor: str
    files: Sequence[Path]
    state: State
    autostart: bool
    holder: str = ""
    ignores_shutdown: bool = False
    starts: int = 0


class FakeSource(Driver):
    """A test reads and changes :attr:`vms`, and replaces a method to inject a fault."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.vms: dict[str, Original] = {}
        self._key = keys.generate_key()

        async def scan(host: str, port: int) -> list[str]:
            return [self.address().host_key]

        monkeypatch.setattr(keys, "scan_host_keys", scan)
        for module in (registry, link):
            monkeypatch.setattr(module, "connect", lambda address: contextlib.nullcontext(self))
        monkeypatch.setattr(links, "LinkProcess", _LinkInThisProcess)

    def address(self) -> Address:
        """Nothing connects to it."""
        key, public = self._key, keys.public_key(self._key)
        return Address(kind="libvirt", host="127.0.0.1", port=1, host_key=public, private_key=key)

    def define(
        self,
        name: str,
        disks: Sequence[Path],
        *,
        running: bool = False,
        autostart: bool = False,
        **hardware: Any,
    ) -> str:
        id = str(uuid.uuid4())
        descriptor = domain_xml(name, disks, id=id, **hardware)
        self.vms[id] = Original(descriptor, disks, "running" if running else "stopped", autostart)
        return id

    def wait_for_guest(self, id: str) -> None:
        """It has none."""

    def _find(self, id: str) -> Original:
        if id not in self.vms:
            raise VmNotFoundError(f"cannot find VM {id}", missing="vm")
        return self.vms[id]

    def _describe(self, id: str) -> SourceVm:
        vm = self._find(id)
        domain, (foreign, blockers) = Domain(vm.descriptor), read_foreign(vm.descriptor)
        return SourceVm(
            id,
            domain.name,
            vm.state,
            foreign,
            Startup(autostart=vm.autostart),
            tags=domain.tags,
            start_order=domain.start_order,
            blockers=blockers,
            guarded_by=vm.holder,
        )

    async def check(self) -> str:
        return "fake 1.0"

    async def list_vms(self) -> list[SourceVm]:
        return sorted(map(self._describe, self.vms), key=lambda vm: (vm.name, vm.id))

    async def inspect(self, id: str) -> Inspection:
        vm, original = self._describe(id), self.vms[id]
        assert vm.foreign is not None
        if gone := [file for file in original.files if not file.exists()]:
            blocker = Blocker(f"{gone[0]} cannot be opened", "restore it")
            return Inspection(vm._replace(blockers=(blocker,)), original.descriptor, ())
        disks = tuple(
            SourceDisk(
                label=disk.label,
                size_bytes=file.stat().st_size,
                locator=str(file),
                allocated_bytes=file.stat().st_blocks * 512,
            )
            for disk, file in zip(vm.foreign.disks, original.files, strict=True)
        )
        sizes = sum(disk.size_bytes for disk in disks)
        vm = vm._replace(foreign=with_sizes(vm.foreign, disks), disk_bytes=sizes)
        return Inspection(vm, original.descriptor, disks)

    async def measure_data(self, inspection: Inspection) -> tuple[SourceDisk, ...]:
        return inspection.disks

    async def probe(self, disks: Sequence[SourceDisk]) -> None:
        pass

    async def guard(self, id: str, holder: str) -> Guard:
        vm = self._find(id)
        if vm.holder not in ("", holder):
            raise VmConflictError(f"cannot guard VM {id}", why=f"import {vm.holder} already does")
        vm.holder, vm.autostart = holder, False
        return await self.read_guard(id)

    async def read_guard(self, id: str) -> Guard:
        vm = self._find(id)
        return Guard(vm.holder, bool(vm.holder), Startup(autostart=vm.autostart))

    async def unguard(self, id: str, holder: str) -> None:
        if id in self.vms and self.vms[id].holder == holder:
            self.vms[id].holder = ""

    async def restore_startup(self, id: str, startup: Startup) -> None:
        self._find(id).autostart = startup.autostart

    async def start(self, id: str) -> None:
        vm = self._find(id)
        if vm.state != "running":
            assert not vm.holder, "the guard prevents a start"
            vm.state, vm.starts = "running", vm.starts + 1

    async def shut_down(self, id: str, timeout_seconds: float, *, force: bool = False) -> None:
        vm = self._find(id)
        if vm.ignores_shutdown and vm.state == "running":
            await trio.sleep(timeout_seconds)
            if not force:
                raise VmUnresponsiveError(f"cannot shut down VM {id}", why="it is still running")
        vm.state = "stopped"

    async def mark(self, id: str, disks: Sequence[SourceDisk]) -> Mark:
        vm = self._find(id)
        if vm.state != "stopped":
            raise VmConflictError(f"cannot record the state of VM {id}", why=f"it is {vm.state}")
        return Mark(facts={"starts": str(vm.starts)})

    async def changes(self, id: str, mark: Mark) -> str:
        has_run = str(self._find(id).starts) != mark.facts["starts"]
        return "it has run at the source since it was shut down" if has_run else ""

    async def read_firmware(self, id: str) -> Firmware:
        return Firmware()

    @contextlib.asynccontextmanager
    async def serve(self, sockets: Mapping[Path, SourceDisk]) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            for path, disk in sockets.items():
                path.unlink(missing_ok=True)
                with socket.socket(socket.AF_UNIX) as listener, short_path(path.parent) as folder:
                    listener.bind(f"{folder}/{path.name}")
                    stack.callback(path.unlink, missing_ok=True)
                    path.chmod(0o666)
                    listener.listen()
                    server = await trio.lowlevel.open_process(
                        ["sh", "-c", _SERVE, disk.locator], stdin=listener
                    )
                stack.push_async_callback(_kill, server)
            yield


async def _kill(process: trio.Process) -> None:
    process.kill()
    with trio.CancelScope(shield=True):
        await process.wait()


class _LinkInThisProcess(LinkProcess):
    """The product's child process would not find the fake."""

    async def _run(self, on_change: Callable[[link.Status], Awaitable[None]]) -> int:
        report, reports = trio.open_memory_channel[link.Status](math.inf)
        own = link.Link(self.address, report.send_nowait)

        async def run() -> None:
            with report:
                await own.run()

        async def obey() -> None:
            await self._unsent.receive()  # The address
            async for line in self._unsent:
                if line.isdigit():
                    own.request_check(int(line))
                else:
                    own.order(link.Orders.model_validate_json(line))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run)
            nursery.start_soon(obey)
            async for status in reports:
                before = self.status
                self._set(status)
                if (before.state, before.why) != (status.state, status.why):
                    await on_change(status)
            nursery.cancel_scope.cancel()
        return 0
