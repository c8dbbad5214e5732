"""What every driver does alike. A driver's tests derive a class from it, with a fixture ``source``."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

import pytest
import trio

from novacron.errors import NovaCronError
from novacron.pacing.timeouts import hang_timeout
from novacron.units import GIB, MIB
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnresponsiveError
from novacron.vm.foreign.descriptor import read_descriptor
from novacron.vm.sources import shell
from novacron.vm.sources.connection import connect
from novacron.vm.sources.errors import SourceError, SourceUnreachableError
from novacron.vm.sources.model import Kind, Mark, SourceDisk, Startup
from novacron.vm.sources.qemu_nbd import open_export
from tests.vm.sources.exports import data_bytes, equals, qemu, until
from tests.vm.sources.lab import SourceHost, make_disk

HOLDER = "0b1f6f0e-5b0c-4c53-9d1e-3c6a7e1d2f40"
SHUTDOWN_SECONDS = hang_timeout(120)
HOSTILE = (
    'it\'s "quoted" \\ *',
    "$(touch pwned);`touch pwned`",
    "--help",
    "two\nlines",
    "größe 盘 \u202e,a=b:c ",
)
GARBAGE = {
    "nothing": "exit 0",
    "text": r"printf 'Welcome\033]0;title\007 <a> {[\n\n'",
    "binary": "head -c 3000 /usr/bin/qemu-img",
    "failure": r"printf 'it \033[31mfailed\n' >&2; exit 3",
    "endless": "exec yes 'all work and no play'",
}


class Source(Protocol):
    """A source as its own operator uses it. It has no VMs at the beginning of a test."""

    host: SourceHost
    kind: Kind
    programs: Sequence[str]
    """The commands there that describe and control VMs."""
    reports_holes: bool

    def define(
        self, name: str, disks: list[Path], running: bool = False, autostart: bool = False
    ) -> str:
        """Return the id of a VM whose disks have the content of these raw files."""

    def define_deaf(self, name: str) -> str:
        """Return the id of a running VM that ignores the request to shut down."""

    def allows_name(self, name: str) -> bool: ...
    def disk_files(self, id: str) -> list[Path]: ...
    def is_running(self, id: str) -> bool: ...
    def try_start(self, id: str) -> bool: ...
    def start_anyway(self, id: str) -> None: ...
    def power_off(self, id: str) -> None: ...
    def remove(self, id: str) -> None: ...


def small_disk(path: Path) -> Path:
    return make_disk(path, 4 * MIB, data={MIB + 3: os.urandom(70_000), 4 * MIB - 3: b"end"})


def fingerprints(files: Sequence[Path]) -> list[tuple[int, str]]:
    return [(one.stat().st_mtime_ns, hashlib.sha256(one.read_bytes()).hexdigest()) for one in files]


def connected(source: Source):
    return connect(source.host.address(source.kind))


class DriverContract:
    async def test_a_listing_shows_each_vm_with_its_state(self, source, tmp_path):
        async with connected(source) as driver:
            assert await driver.check()
            assert await driver.list_vms() == []
            shop = source.define("shop", [small_disk(tmp_path / "a")], running=True, autostart=True)
            mail = source.define("mail", [small_disk(tmp_path / "b")])
            vms = await driver.list_vms()
        assert [(vm.id, vm.name, vm.state, vm.startup.autostart) for vm in vms] == [
            (mail, "mail", "stopped", False),
            (shop, "shop", "running", True),
        ]
        assert [(vm.blockers, vm.guarded_by, len(vm.foreign.disks)) for vm in vms] == [
            ((), "", 1)
        ] * 2

    async def test_a_running_vm_moves_out_and_back_with_unchanged_disks(self, source, tmp_path):
        originals = [small_disk(tmp_path / "a"), make_disk(tmp_path / "b", 6 * MIB, boot=False)]
        id = source.define("shop", originals, running=True, autostart=True)
        files = source.disk_files(id)
        before = fingerprints(files)
        async with connected(source) as driver:
            inspection = await driver.inspect(id)
            disks, foreign = inspection.disks, inspection.vm.foreign
            assert [(disk.label, disk.size_bytes) for disk in disks] == [
                (disk.label, disk.size_bytes) for disk in foreign.disks
            ]
            assert [disk.size_bytes for disk in disks] == [4 * MIB, 6 * MIB]
            assert read_descriptor(inspection.descriptor).memory_bytes == foreign.memory_bytes
            await driver.probe(disks)
            await driver.guard(id, HOLDER)
            assert source.is_running(id)
            with pytest.raises(VmConflictError):
                await driver.mark(id, disks)
            await driver.shut_down(id, SHUTDOWN_SECONDS)
            assert not source.is_running(id)
            stored = (await driver.mark(id, disks)).model_dump_json()
            assert await driver.read_firmware(id) == (b"", b"")
            assert not source.try_start(id)

        # As after a restart of the node, which has only its records.
        disks = [SourceDisk.model_validate_json(disk.model_dump_json()) for disk in disks]
        sockets = {tmp_path / f"{number}.sock": disk for number, disk in enumerate(disks)}
        async with connected(source) as driver:
            guard = await driver.read_guard(id)
            assert (guard.holder, guard.prevents_start) == (HOLDER, True)
            assert (guard.startup.autostart, bool(guard.undo_by_hand)) == (False, True)
            await driver.shut_down(id, SHUTDOWN_SECONDS)
            async with driver.serve(sockets):
                for socket, file in zip(sockets, files, strict=True):
                    assert await equals(socket, file)
                    write = await qemu("qemu-io", "-f", "raw", "-c", "write 0 512", socket=socket)
                    assert write.returncode
                assert await driver.changes(id, Mark.model_validate_json(stored)) == ""
            await driver.unguard(id, HOLDER)
            guard = await driver.read_guard(id)
            assert (guard.holder, guard.prevents_start, guard.startup.autostart) == (
                "",
                False,
                False,
            )
            assert fingerprints(files) == before
            for _ in range(2):
                await driver.restore_startup(id, inspection.vm.startup)
                await driver.start(id)
            assert source.is_running(id)
            assert (await driver.read_guard(id)).startup.autostart

    async def test_a_guard_belongs_to_its_holder_and_leaves_no_trace(self, source, tmp_path):
        id = source.define("shop", [small_disk(tmp_path / "a")])
        async with connected(source) as driver:
            before = await driver.inspect(id)
            first = await driver.guard(id, HOLDER)
            assert first.prevents_start
            assert await driver.guard(id, HOLDER) == first
            with pytest.raises(VmConflictError, match=HOLDER):
                await driver.guard(id, "another")
            await driver.unguard(id, "another")
            guarded = await driver.inspect(id)
            assert guarded.vm == before.vm._replace(guarded_by=HOLDER)
            assert guarded.disks == before.disks
            for _ in range(2):
                await driver.unguard(id, HOLDER)
            assert await driver.inspect(id) == before

    async def test_a_guest_that_stays_up_is_powered_off_only_on_request(self, source):
        id = source.define_deaf("deaf")
        async with connected(source) as driver:
            with pytest.raises(VmUnresponsiveError):
                await driver.shut_down(id, 1)
            assert source.is_running(id)
            await driver.shut_down(id, 1, force=True)
            assert not source.is_running(id)

    async def test_a_run_is_noticed_even_after_it_has_ended(self, source, tmp_path):
        id = source.define("shop", [small_disk(tmp_path / "a")])
        async with connected(source) as driver:
            await driver.guard(id, HOLDER)
            mark = await driver.mark(id, (await driver.inspect(id)).disks)
            source.start_anyway(id)
            assert "running" in await driver.changes(id, mark)
        source.power_off(id)
        async with connected(source) as driver:
            assert await driver.changes(id, mark)

    async def test_a_write_to_a_disk_is_noticed(self, source, tmp_path):
        id = source.define("shop", [small_disk(tmp_path / "a"), small_disk(tmp_path / "b")])
        file = source.disk_files(id)[1]
        os.utime(file, (1e9, 1e9))  # Some sources tell only whole seconds.
        async with connected(source) as driver:
            mark = await driver.mark(id, (await driver.inspect(id)).disks)
            assert await driver.changes(id, mark) == ""
            with file.open("r+b") as disk:
                disk.write(b"changed")
            assert await driver.changes(id, mark)

    async def test_an_unknown_vm_is_not_found(self, source, tmp_path):
        gone = source.define("gone", [small_disk(tmp_path / "a")])
        source.remove(gone)
        async with connected(source) as driver:
            await driver.unguard(gone, HOLDER)
            for id in (gone, *HOSTILE, ""):
                with pytest.raises(VmNotFoundError):
                    await driver.inspect(id)
            for call in (
                lambda: driver.guard(gone, HOLDER),
                lambda: driver.read_guard(gone),
                lambda: driver.start(gone),
                lambda: driver.shut_down(gone, 1),
                lambda: driver.restore_startup(gone, Startup(autostart=True)),
            ):
                with pytest.raises(VmNotFoundError):
                    await call()

    async def test_holes_are_reported_and_sockets_last_as_long_as_the_block(self, source, tmp_path):
        data = {3 * GIB: b"x" * MIB}
        id = source.define("sparse", [make_disk(tmp_path / "a", 5 * GIB, data=data)])
        socket = tmp_path / ("long, with: signs " * 8) / "disk.sock"
        socket.parent.mkdir()
        socket.write_text("stale")
        async with connected(source) as driver, trio.open_nursery() as nursery:
            [disk] = (await driver.inspect(id)).disks

            async def stay_connected(task_status):
                async with open_export(socket) as export:
                    assert await export.read(3 * GIB - 1, 2) == b"\0x"
                    task_status.started()
                    await export.wait_until_closed()

            async with driver.serve({socket: disk}):
                await nursery.start(stay_connected)
                async with open_export(socket) as export:
                    assert (export.size_bytes, export.is_read_only) == (5 * GIB, True)
                if source.reports_holes:
                    assert MIB <= await data_bytes(socket) <= 2 * MIB
            assert os.listdir(socket.parent) == []
            nursery.cancel_scope.deadline = trio.current_time() + hang_timeout(60)
        assert not nursery.cancel_scope.cancelled_caught

    async def test_a_disk_whose_size_has_changed_is_not_served(self, source, tmp_path):
        id = source.define("shop", [small_disk(tmp_path / "a")])
        async with connected(source) as driver:
            [disk] = (await driver.inspect(id)).disks
            os.truncate(source.disk_files(id)[0], 3 * MIB)
            with pytest.raises(SourceError):
                async with driver.serve({tmp_path / "disk.sock": disk}):
                    pass
            assert not (tmp_path / "disk.sock").exists()

    async def test_a_missing_disk_fails_before_the_shutdown(self, source, tmp_path):
        id = source.define("shop", [small_disk(tmp_path / "a")])
        async with connected(source) as driver:
            disks = (await driver.inspect(id)).disks
            source.disk_files(id)[0].unlink()
            with pytest.raises(SourceError):
                await driver.probe(disks)
            assert (await driver.inspect(id)).vm.blockers

    @pytest.mark.parametrize("fault", ["reset", "cut"])
    async def test_a_broken_link_ends_serving_until_the_next_connection(
        self, source, tmp_path, monkeypatch, fault
    ):
        id = source.define("shop", [small_disk(tmp_path / "a")])
        socket = tmp_path / "disk.sock"
        async with connected(source) as driver:
            [disk] = (await driver.inspect(id)).disks

        async def serve_until_broken():
            async with connected(source) as driver, driver.serve({socket: disk}):
                getattr(source.host.link, fault)()
                await trio.sleep_forever()

        with monkeypatch.context() as patch, pytest.raises(SourceUnreachableError):
            patch.setattr(shell, "ALIVE_SECONDS", 2)
            await serve_until_broken()
        with pytest.raises((OSError, trio.BrokenResourceError)):
            async with open_export(socket):
                pass
        source.host.link.restore()
        async with connected(source) as driver, driver.serve({socket: disk}):
            assert await equals(socket, source.disk_files(id)[0])
        await until(lambda: not source.host.processes("qemu-nbd"))

    @pytest.mark.parametrize(
        "text", HOSTILE, ids=["quotes", "commands", "option", "lines", "signs"]
    )
    async def test_names_and_paths_stay_text(self, source, tmp_path, text):
        name = text if source.allows_name(text) else "plain"
        id = source.define(name, [small_disk(tmp_path / text / "-disk")])
        socket = tmp_path / "disk.sock"
        async with connected(source) as driver:
            inspection = await driver.inspect(id)
            assert inspection.vm.blockers == ()
            assert inspection.vm.name.isprintable()
            assert name[:4] in inspection.vm.name
            assert (await driver.guard(id, HOLDER)).prevents_start
            mark = await driver.mark(id, inspection.disks)
            async with driver.serve({socket: inspection.disks[0]}):
                assert await equals(socket, source.disk_files(id)[0])
            assert await driver.changes(id, mark) == ""
            await driver.unguard(id, HOLDER)
            assert await driver.inspect(id) == inspection
        assert not (source.host.home / "pwned").exists()
        assert not os.path.lexists("pwned")

    @pytest.mark.parametrize("garbage", GARBAGE)
    async def test_garbage_gives_errors_and_vouches_for_nothing(self, source, tmp_path, garbage):
        id = source.define("shop", [small_disk(tmp_path / "a")])

        async def outcome(call):
            try:
                return await call
            except NovaCronError as exc:
                assert str(exc).isprintable()  # noqa: PT017
                assert len(str(exc)) < 1500  # noqa: PT017
                return None

        async with connected(source) as driver:
            for program in source.programs:
                with source.host.replaced(program, GARBAGE[garbage]):
                    for vm in await outcome(driver.list_vms()) or ():
                        assert vm.name.isprintable()
                    found = await outcome(driver.inspect(id))
                    if found and not found.vm.blockers:
                        assert [disk.size_bytes for disk in found.disks] == [4 * MIB]
                    guard = await outcome(driver.guard(id, HOLDER))
                if guard and guard.prevents_start:
                    assert not source.try_start(id)
                await driver.unguard(id, HOLDER)
