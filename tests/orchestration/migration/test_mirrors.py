"""A disk arrives complete, at a cost that follows its data, and nothing is copied in the pause."""

import json

import pytest
import trio

from novacron.orchestration.migration.requests import MigrateVm
from novacron.units import GIB, KIB, TIB
from novacron.vm.errors import VmError
from novacron.vm.live import mirroring
from novacron.vm.storage import (
    bitmaps,
    block_nodes,
    extent_copy,
    nbd,
    nbd_server,
    qcow2,
    write_back,
)
from tests.orchestration.firmware import halting_firmware as halting_firmware
from tests.orchestration.migration.test_migrations import move, runs
from tests.orchestration.qemu_host import (
    MIB,
    boot,
    bring,
    create,
    disk_path,
    failure,
    shell,
    until,
)
from tests.vm_names import vm_named

PIECES = [f"write -P {number + 1} {number * TIB + number * GIB} 64k" for number in range(8)]


def test_which_releases_of_qemu_miss_early_writes():
    assert all(map(block_nodes.misses_early_writes, [(8, 2, 2), (10, 0, 13), (10, 2, 1)]))
    assert not any(map(block_nodes.misses_early_writes, [(7, 2, 22), (11, 0, 0)]))


def path_of(parts):
    return disk_path(parts, vm_named(parts.inventory, "web").disks[0])


def used_bytes(parts):
    return path_of(parts).stat().st_blocks * 512


async def qemu_io(path, *commands):
    options = [word for command in commands for word in ("-c", command)]
    await trio.run_process(["qemu-io", "-d", "unmap", *options, path], capture_stdout=True)


async def write(guest, command):
    """As the guest would."""
    line = f'qemu-io -d device-root/virtio-backend "{command}"'
    assert not await guest.execute("human-monitor-command", {"command-line": line})


async def rolled_back(a, b):
    """The destination refuses the next attempt until its record is gone, which outlasts its QEMU."""
    await until(lambda: not (a.tasks.list("active") or b.inventory.vms), "the rollback")


async def data_of(path):
    """The content of each cluster that is not zero, by its offset."""
    command = ["qemu-img", "map", "-U", "--output=json", path]
    extents = json.loads((await trio.run_process(command, capture_stdout=True)).stdout)
    chain = ["qemu-img", "info", "-U", "--backing-chain", "--output=json", path]
    files = json.loads((await trio.run_process(chain, capture_stdout=True)).stdout)
    found = {}
    for extent in filter(lambda extent: extent["data"], extents):
        async with await trio.open_file(files[extent["depth"]]["filename"], "rb") as file:
            await file.seek(extent["offset"])
            for at in range(0, extent["length"], 64 * KIB):
                if (cluster := await file.read(64 * KIB)).strip(b"\0"):
                    found[extent["start"] + at] = hash(cluster)
    return found


@pytest.fixture
def pauses(monkeypatch):
    """Gets a function that has both disks compared once the mirrors have ended.

    It returns a list that then gets the QMP commands which ended them, and the disk's data.
    """
    complete_mirrors = mirroring.complete_mirrors

    def watch(a, b):
        seen = []

        async def complete_and_compare(guest, mirrors):
            commands, execute, task = set(), guest.execute, trio.lowlevel.current_task()

            async def note(command, *arguments, **options):
                if trio.lowlevel.current_task() is task:  # The node also samples the VM's usage.
                    commands.add(command)
                return await execute(command, *arguments, **options)

            with monkeypatch.context() as patched:
                patched.setattr(guest, "execute", note)
                await complete_mirrors(guest, mirrors)
            data = await data_of(path_of(a))
            assert await data_of(path_of(b)) == data
            seen.extend([commands - {"query-jobs", "job-dismiss"}, data])

        monkeypatch.setattr(mirroring, "complete_mirrors", complete_and_compare)
        return seen

    return watch


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["plain", "marked as zero", "chain", "dense chain"])
async def test_a_disk_takes_the_space_of_its_data(hosts, pauses, shape):
    size_bytes = 16 * MIB if shape == "dense chain" else 8 * TIB
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", disk_bytes=size_bytes, start=False)
        path = path_of(a)
        if shape == "marked as zero":
            # As an earlier release's migration leaves a disk.
            await qemu_io(path, *(f"write -z {number}G 1G" for number in range(64)))
        await qemu_io(path, *(["write -P 1 0 512k"] if shape == "dense chain" else PIECES))
        if "chain" in shape:
            # An overlay that no snapshot names, as before its merge.
            below = path.rename(path.with_name("root.below.qcow2"))
            options = ["-q", "-f", "qcow2", "-F", "qcow2", "-b", below.name]
            await trio.run_process(["qemu-img", "create", *options, path])
            await qemu_io(path, "write -P 9 1M 64k", "write -z 0 64k")
        planned = await a.migration.dry_run(MigrateVm(vm="web", to="b"))
        assert planned["disk_bytes"] >= 512 * KIB
        seen = pauses(a, b)
        await move(a, "b")
        assert len(seen[1]) == 8
        assert used_bytes(b) < 2 * MIB


@pytest.mark.slow
async def test_a_guest_that_writes_during_the_scan_loses_nothing(hosts, pauses):
    """QEMU 8 to 10 miss a first write to a cluster that the scan has passed."""
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot(a, disk_bytes=TIB)
        # A table for each 512 MiB makes the scan long, and a discard creates one without data.
        await shell(a, "dd if=/dev/urandom of=/tmp/noise bs=4k count=1")
        [guest] = a.power.all_guests()
        for number in range(1, 257):
            await write(guest, f"discard {number}G 64k")
        dd = "dd if=/tmp/noise of=/dev/vda bs=4k seek=$((i * 16)) oflag=direct"
        loop = f"i=0; until [ -e /tmp/end ]; do {dd} || break; i=$((i + 1)); done"
        await shell(a, f"({loop}; echo $i >/tmp/count) </dev/null >/dev/null 2>&1 &")
        seen = pauses(a, b)
        await move(a, "b", max_downtime=5.0)
        assert seen[0] == {"block-job-cancel"}
        # The shell creates the file before it writes the number.
        await shell(b, "touch /tmp/end; until [ -s /tmp/count ]; do sleep 0.1; done; sync")
        count = await shell(b, "cat /tmp/count")
        assert int(count) >= len(seen[1]) > 0
        assert sorted(seen[1]) == [number * 64 * KIB for number in range(len(seen[1]))]
        assert qcow2.sample(path_of(b)).mapped_bytes <= GIB


@pytest.mark.slow
async def test_the_guest_waits_for_no_new_table_and_no_large_flush(hosts, pauses, monkeypatch):
    start_mirrors, wait_ready, flush = (
        mirroring.start_mirrors,
        mirroring.wait_ready,
        nbd.Export.flush,
    )
    tables, synced, flushes = [], [], []

    async def start_and_count_tables(guest, *arguments):
        execute = guest.execute

        async def count(command, *arguments, **options):
            if command == "blockdev-mirror":
                tables.append(len(qcow2.locate_tables(path_of(b))))
            return await execute(command, *arguments, **options)

        with monkeypatch.context() as patched:
            patched.setattr(guest, "execute", count)
            await start_mirrors(guest, *arguments)

    async def write_until_synced(guest, *arguments):
        await wait_ready(guest, *arguments)
        synced.clear()
        flushes.clear()
        await write(guest, "write -P 2 64k 64k")
        await until(lambda: {path_of(a), path_of(b)} <= set(synced), "a sync of both files")
        await until(lambda: flushes, "a flush before the memory is sent")

    async def note_flush(export):
        flushes.append(export)
        await flush(export)

    monkeypatch.setattr(mirroring, "start_mirrors", start_and_count_tables)
    monkeypatch.setattr(mirroring, "wait_ready", write_until_synced)
    monkeypatch.setattr(nbd.Export, "flush", note_flush)
    monkeypatch.setattr(write_back, "sync", synced.append)
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", disk_bytes=TIB)
        [guest] = a.power.all_guests()
        pieces = [f"write -P 1 {number * GIB + MIB} 64k" for number in range(20)]
        for command in (*pieces, "write -z 100G 64k", "flush"):
            await write(guest, command)
        seen = pauses(a, b)
        await move(a, "b")
    assert tables == [20]
    assert len(seen[1]) == 21


@pytest.mark.slow
async def test_no_job_copies_while_qemu_drains_the_disks(hosts, pauses, monkeypatch):
    monkeypatch.setattr(block_nodes, "misses_early_writes", lambda version: True)
    monkeypatch.setattr(block_nodes, "TARGET_IS_ZERO_VERSION", (99, 0, 0))
    drained = []
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", disk_bytes=GIB)
        [guest] = a.power.all_guests()
        await write(guest, "write -P 1 0 96M")
        await write(guest, "flush")
        execute = guest.execute

        async def note_jobs(command, *arguments, **options):
            if command == "transaction":
                drained.extend(await execute("query-block-jobs"))
            return await execute(command, *arguments, **options)

        monkeypatch.setattr(guest, "execute", note_jobs)
        seen = pauses(a, b)
        await move(a, "b")
    [job] = drained
    assert (job["speed"], job["len"]) == (1, 96 * MIB)
    assert job["offset"] < job["len"]
    assert len(seen[1]) == 96 * MIB // (64 * KIB)


def lose_early_writes(monkeypatch, b):
    """Have the jobs miss a write and a zeroing, whatever the release of QEMU."""
    monkeypatch.setattr(block_nodes, "misses_early_writes", lambda version: True)
    wait_for_jobs = mirroring._wait_for_jobs

    async def write_and_lose(guest, *arguments):
        for command in ("write -P 7 7T 64k", "write -z 0 64k"):
            await write(guest, command)
        done_bytes = await wait_for_jobs(guest, *arguments)
        [waiting] = b.power.all_guests()
        async with await mirroring.connect(waiting.directory / mirroring.SOCKET) as stream:
            disk = await nbd.Export.open(stream, "root")
            await disk.zero(7 * TIB, 64 * KIB)
            await disk.write(0, b"\5" * 64 * KIB)
        return done_bytes

    monkeypatch.setattr(mirroring, "_wait_for_jobs", write_and_lose)


@pytest.mark.slow
async def test_early_writes_are_copied_before_the_pause(hosts, pauses, monkeypatch, tmp_path):
    async def fail(*arguments, **options):
        raise trio.BrokenResourceError("the link is cut")

    image = tmp_path / "image.raw"
    image.write_bytes(b"\5" * MIB)
    async with hosts[0].running() as a, hosts[1].running() as b:
        for parts in (a, b):
            await bring(parts, "base", image, "disk")
        await create(a, "web", image="base", disk_bytes=8 * TIB)
        [guest] = a.power.all_guests()
        lose_early_writes(monkeypatch, b)

        with monkeypatch.context() as patched:
            patched.setattr(extent_copy, "copy", fail)
            task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
            assert (await failure(a, task))["why"] == "the link is cut"
        await rolled_back(a, b)
        assert await guest.execute("query-block-exports") == []
        nodes = await guest.execute("query-named-block-nodes", {"flat": True})
        assert not any(node.get("dirty-bitmaps") for node in nodes)

        seen = pauses(a, b)
        await move(a, "b")
        assert seen[0] == {"block-job-cancel"}
        assert sorted(seen[1]) == [*range(64 * KIB, MIB, 64 * KIB), 7 * TIB]


@pytest.mark.slow
async def test_the_node_writes_nowhere_that_a_job_takes_for_zero(
    hosts, pauses, monkeypatch, tmp_path
):
    """QEMU 10.1 and 10.2 would skip the guest's zeroing of an early write that the node copied."""
    monkeypatch.setattr(block_nodes, "misses_early_writes", lambda version: True)
    monkeypatch.setattr(block_nodes, "TARGET_IS_ZERO_VERSION", (0, 0, 0))
    image = tmp_path / "image.raw"
    image.write_bytes(b"\5" * MIB)
    sent = {}
    async with hosts[0].running() as a, hosts[1].running() as b:
        await bring(a, "base", image, "disk")
        await create(a, "web", image="base", disk_bytes=16 * MIB)
        [guest] = a.power.all_guests()
        execute = guest.execute

        async def note(command, *arguments, **options):
            sent[command] = arguments
            return await execute(command, *arguments, **options)

        monkeypatch.setattr(guest, "execute", note)
        start_mirrors = mirroring.start_mirrors

        async def start_and_fail(*arguments):
            await start_mirrors(*arguments)
            raise VmError("injected fault")

        with monkeypatch.context() as patched:
            patched.setattr(mirroring, "start_mirrors", start_and_fail)
            await failure(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        await rolled_back(a, b)
        assert sent["blockdev-mirror"][0]["sync"] == "none"

        await bring(b, "base", image, "disk")
        await write(guest, "write -P 0 0 64k")
        seen = pauses(a, b)
        await move(a, "b")
        assert sent["blockdev-mirror"][0]["sync"] == "top"
        assert sent["blockdev-add"][0]["detect-zeroes"] == "unmap"
        assert sorted(seen[1]) == [*range(64 * KIB, MIB, 64 * KIB)]


@pytest.mark.slow
async def test_a_cancellation_loses_no_bitmap(hosts, monkeypatch):
    async with hosts[0].running() as a:
        await create(a, "web")
        [guest] = a.power.all_guests()
        await bitmaps.add(guest, "disk-root", "backup-1")
        execute = guest.execute

        async def cancel_after_transaction(command, *arguments, **options):
            result = await execute(command, *arguments, **options)
            if command == "transaction":
                migration.cancel()
            return result

        monkeypatch.setattr(guest, "execute", cancel_after_transaction)
        with trio.CancelScope() as migration:
            await bitmaps.keep_in_memory(guest, "disk-root")
        assert migration.cancel_called
        await bitmaps.store_again(guest)
        assert await bitmaps.usable(guest, "disk-root") == {"backup-1"}


@pytest.mark.slow
async def test_the_source_stores_no_bitmap_in_the_pause(hosts, monkeypatch):
    async def bitmaps_of(parts):
        [guest] = parts.power.all_guests()
        return [
            (bitmap["name"], bitmap["count"], bitmap["persistent"])
            for node in await guest.execute("query-named-block-nodes", {"flat": True})
            for bitmap in node.get("dirty-bitmaps", ())
            if "name" in bitmap
        ]

    async def look_and_fail(guest, mirrors):
        in_the_pause.extend(await bitmaps_of(a))
        await write(guest, "write 5T 64k")
        raise VmError("injected fault")

    in_the_pause = []
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", disk_bytes=8 * TIB)
        [guest] = a.power.all_guests()
        await bitmaps.add(guest, "disk-root", "backup-1")
        await write(guest, "write 7T 64k")
        with monkeypatch.context() as patched:
            patched.setattr(mirroring, "complete_mirrors", look_and_fail)
            await failure(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        await rolled_back(a, b)
        assert in_the_pause == [("backup-1", 64 * KIB, False)]
        assert await bitmaps_of(a) == [("backup-1", 128 * KIB, True)]
        await move(a, "b")
        assert await bitmaps_of(b) == [("backup-1", 128 * KIB, True)]


@pytest.mark.slow
async def test_a_stall_in_the_nbd_handshake_fails_a_migration_only_before_qemu_10(
    hosts, monkeypatch
):
    connect = mirroring.connect_to_exports

    async def connect_and_stall(guest):
        monkeypatch.setattr(mirroring, "connect_to_exports", connect)
        connection = await connect(guest)
        await trio.sleep(15)  # By default, QEMU drops the client after 10 seconds.
        return connection

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        [guest] = a.power.all_guests()
        major, *_ = await block_nodes.query_version(guest)
        monkeypatch.setattr(mirroring, "connect_to_exports", connect_and_stall)
        if major < nbd_server.HANDSHAKE_OPTION_VERSION:
            task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
            assert "QEMU refused blockdev-add" in str(await failure(a, task))
            await rolled_back(a, b)
            assert await runs(a)
        else:
            await move(a, "b")
            assert await runs(b)
        assert mirroring.connect_to_exports is connect
