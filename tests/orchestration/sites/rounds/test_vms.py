"""Rounds of real VMs. One node's pool plays the other site."""

import contextlib
import json
import os
import signal
import time
from hashlib import sha256
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from novacron.files.stored import new_id
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.requests import EditVm, OfVm, StopVm
from novacron.orchestration.host import claims
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.networks.port_settings import PortSettings
from novacron.orchestration.sites.rounds import frames
from novacron.orchestration.sites.rounds.sender import RoundDisplacedError, RoundSender
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.orchestration.storage.requests import AddDisk
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import VARIABLES_NAME
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmError
from novacron.vm.qemu.freeze import MARKER
from novacron.vm.site_copies.restoring import restore_round
from novacron.vm.site_copies.store import CopyStore
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.backups.nodes import migrate
from tests.orchestration.disk_contents import move
from tests.orchestration.networks.reserving import nodes
from tests.orchestration.qemu_host import MIB, bring, create, disk_path, do, until
from tests.orchestration.replicas import next_round, write
from tests.orchestration.sites.rounds.streams import KIB, link_to, noise
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    """A stalled link carries no pings, for as long as the test works on the VM."""
    monkeypatch.setattr(frames, "SILENCE_SECONDS", 1200.0)
    monkeypatch.setattr(claims, "TASK_WAIT_SECONDS", 1200.0)


def equip(parts):
    host, fence = parts.node[Orchestration].host, Fence(parts.context.hooks)
    parts.sender = RoundSender(host, parts.temporary_snapshots, parts.overlays, fence)
    parts.copies = CopyStore(parts.pools, "local")


@pytest.fixture
async def pair(new_data_directory, tmp_path):
    async with nodes("ab", new_data_directory, tmp_path) as members:
        found = [one.parts for one in members]
        for parts in found:
            equip(parts)
        yield found
        for parts in found:
            await parts.rbd_pools.close()
            await parts.copies.aclose()


async def idle(parts):
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")


async def send(parts, copy, *, held=False, **options):
    async with link_to(copy, **options) as link:
        sent = await parts.sender.send(link, copy.vm_id, "dr", held=held)
    await idle(parts)
    return sent


async def be_displaced(parts, link, vm):
    with pytest.raises(RoundDisplacedError):
        await parts.sender.send(link, vm.id, "dr")


async def digests(parts, vm):
    found = {}
    for disk in writable_disks(parts.inventory.vms.get(vm.id, vm)):
        driver = driver_for(parts.pools, disk.pool)
        await driver.prepare(disk.file)
        raw, source = parts.pools.get("local").new_temp_path(), driver.blockdev(disk.file)
        await trio.run_process(["qemu-img", "convert", "-U", "json:" + json.dumps(source), raw])
        found[disk.name] = sha256(raw.read_bytes()).hexdigest()
        raw.unlink()
    return found


async def unchanged(vm):
    return vm


async def restore(parts, copy, round, id=None, **options):
    options = {"pool_map": {}} | options
    return (
        await restore_round(parts.pools, copy, round.id, id or new_id(), unchanged, **options)
    ).vm


async def stop(parts):
    await do(parts, parts.commands.stop, StopVm(vm="db", force=True))


async def start(parts):
    await do(parts, parts.commands.start, OfVm(vm="db"))


async def fill(parts, offset, size):
    (data := next(iter(parts.power.all_guests())).directory / "data").write_bytes(
        noise(size, offset)
    )
    data.chmod(0o644)
    await write(parts, f"write -s {data} {offset} {size}")


async def plan_while_a_round_freezes(parts, vm):
    marker, snapshots = parts.power.state(vm.id).guest.directory / MARKER, parts.temporary_snapshots

    async def freeze(*_):
        marker.touch()
        nursery.start_soon(parts.migration.plan, MigrateVm(vm="db", to="b"))
        await trio.sleep(0.3)
        marker.unlink()

    async with snapshots.reading(vm, "site-1"), trio.open_nursery() as nursery:
        await snapshots.create(vm, "site-1", "", "", freeze)
    await idle(parts)


async def test_a_round_is_dated_before_it_waits_for_the_state_files(host, monkeypatch):
    read_all, read_at = state_files.read_all, []

    async def note_time(*arguments):
        read_at.append(time.time())
        return await read_all(*arguments)

    async with host.running() as parts:
        equip(parts)
        vm = await create(parts, "db", disk_bytes=MIB)
        monkeypatch.setattr(state_files, "read_all", note_time)
        async with contextlib.aclosing(parts.copies):
            sent = await send(parts, parts.copies.copy("dr", "", vm.id))
        assert sent.taken_at <= read_at[0]


async def test_rounds_stay_incremental_and_give_way_to_a_migration(pair):
    a, b = pair
    vm = await create(a, "db", disk_bytes=4 * MIB, restart="no", replicate_seconds=3600)
    await fill(a, 0, MIB)
    copy = b.copies.copy("dr", "", vm.id)
    first, at_first = await send(a, copy), await digests(a, vm)
    assert (first.compared, first.changed_bytes) == (("root",), MIB)

    await write(a, "write -P 1 8k 8k")
    await next_round(a)
    before = await digests(a, vm)
    async with link_to(copy, stall_at=0) as link, trio.open_nursery() as nursery:
        nursery.start_soon(a.sender.send, link, vm.id, "dr")
        await link.stalled.wait()
        # The link stands still, and the VM does not.
        await write(a, "write -P 2 2M 4k")
        await stop(a)
        await start(a)
        async with link_to(b.copies.copy("third", "", vm.id)) as other:
            await a.sender.send(other, vm.id, "third")
        await idle(a)
        assert len(await driver_for(a.pools, "local").list_vm_volumes(vm.id)) == 2
        async with a.temporary_snapshots.reading(vm, "backup-1"):
            await a.temporary_snapshots.create(vm, "backup-1", "")
        await idle(a)
        assert len(await driver_for(a.pools, "local").list_vm_volumes(vm.id)) == 2
        link.resumed.set()
    second = link.outcome
    assert second.changed_bytes == 8 * KIB
    await idle(a)

    await plan_while_a_round_freezes(a, a.inventory.vms[vm.id])
    async with link_to(copy, stall_at=0) as link, trio.open_nursery() as nursery:
        nursery.start_soon(be_displaced, a, link, vm)
        await link.stalled.wait()
        await migrate(a, "b")
    await write(b, "write -P 3 3M 4k")
    third = await send(b, copy)
    assert (third.compared, third.read_bytes, third.changed_bytes) == ((), 128 * KIB, 8 * KIB)
    assert (await b.pool_service.check("local"))["findings"] == []

    clones = [await restore(b, copy, one) for one in (first, second, third)]
    expected = [at_first, before, await digests(b, vm)]
    # The clones share the copy's base, while rounds come and go.
    await write(b, "write -P 4 960k 256k")
    fourth = await send(b, copy)
    await copy.remove_rounds([first.id, second.id, third.id])
    assert [await digests(b, one) for one in clones] == expected
    assert await digests(b, await restore(b, copy, fourth)) == await digests(b, vm)
    [base] = disk_path(b, clones[2].disks[0]).parent.glob("*.linked.qcow2")
    await trio.run_process(["qemu-img", "check", "-q", base])
    assert disk_path(b, clones[2].disks[0]).stat().st_size < MIB

    await b.sender.untrack(vm.id, "dr")
    disk, guest = b.inventory.vms[vm.id].disks[0], b.power.state(vm.id).guest
    left = await driver_for(b.pools, "local").bitmaps(disk.file, guest)
    assert [one.partition("/")[0] for one in left if one.startswith("site-")] == ["site-third"]


async def test_a_promoted_vm_comes_back_with_only_the_difference(hosts, tmp_path):
    (tmp_path / "base").write_bytes(noise(2 * MIB, 7))
    await trio.run_process(
        ["qemu-img", "convert", "-O", "qcow2", *(tmp_path / one for one in ("base", "image"))]
    )
    async with hosts[0].running() as a, hosts[1].running() as b:
        for parts in (a, b):
            equip(parts)
            await bring(parts, "base", tmp_path / "image", "disk")
        vm = await create(
            a,
            "db",
            image="base",
            disk_bytes=4 * MIB,
            firmware="uefi",
            tpm=True,
            restart="no",
            start=False,
        )
        await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
        copy = b.copies.copy("dr", "", vm.id)
        first = await send(a, copy, images=list(b.inventory.images.values()))
        assert first.wire_bytes < 0.1 * 2 * MIB
        await start(a)
        await fill(a, 2 * MIB, MIB)
        await stop(a)
        # The firmware has written nothing, so a new store would look like the copy of this one.
        state = await state_files.read_all(a.pools, vm, {})
        state[VARIABLES_NAME] = b"marked" + state[VARIABLES_NAME][len(b"marked") :]
        await state_files.write_all(a.pools, vm, state)
        last = await send(a, copy, held=True)
        assert last.compared == ()

        promoted = await restore(b, copy, last, vm.id, tracker="dr")
        assert await digests(b, promoted) == await digests(a, vm)
        assert (len(state), await state_files.read_all(b.pools, promoted, {})) == (2, state)
        await b.inventory.save(promoted)
        await start(b)
        await fill(b, 3 * MIB + 8 * KIB, 128 * KIB)
        # The former primary has gone on for a while.
        await start(a)
        await write(a, "write -P 9 1M 4k")
        await stop(a)
        lost, back = await digests(a, vm), a.copies.copy("dr", "", vm.id)
        await a.sender.seed(vm.id, "dr", back, last.id, limit_bytes=None)
        assert (await back.rounds(), await digests(a, vm)) == ([], lost)
        sent = await send(b, back)
        assert sent.compared == ()
        assert sent.wire_bytes < 1.2 * 132 * KIB
        assert await digests(a, await restore(a, back, sent)) == await digests(b, vm)
        # That round's merge has made the disks independent, and left the copy alone.
        assert len(await driver_for(b.pools, "local").list_vm_volumes(vm.id)) == 2
        await copy.verify(last.id)
        with pytest.raises(VmError, match="the VM is running"):
            await b.sender.seed(vm.id, "dr", copy, "", limit_bytes=None)
        for parts in (a, b):
            await parts.copies.aclose()


async def test_a_vm_in_ceph_is_tracked_and_restored_into_ceph(ceph, pair):
    a, _ = pair
    ceph.new_pool()
    await a.ceph.add(AddPool(**ceph.request()))
    vm = await create(a, "db", disk_bytes=4 * MIB, pool="fast", restart="no")
    copy = a.copies.copy("dr", "", vm.id)
    await write(a, "write -P 1 0 1M")
    await send(a, copy)
    await write(a, "write -P 2 8k 8k")
    sent = await send(a, copy)
    assert (sent.compared, sent.changed_bytes) == ((), 8 * KIB)
    restored = await restore(a, copy, sent, pool_map={"fast": "fast"}, tracker="dr")
    assert restored.disks[0].pool == "fast"
    assert await digests(a, restored) == await digests(a, vm)
    assert await driver_for(a.pools, "fast").bitmaps(restored.disks[0].file) == {
        f"site-dr/{sent.id}"
    }

    async with link_to(copy, stall_at=0) as link, trio.open_nursery() as nursery:
        nursery.start_soon(be_displaced, a, link, vm)
        await link.stalled.wait()
        await move(a, "local")
    await send(a, copy)
    # A crash loses the bitmap.
    await write(a, "write -P 3 2M 4k")
    os.kill((await a.hypervisor.find_own(vm.id)).pid, signal.SIGKILL)
    await until(lambda: not a.power.state(vm.id).has_qemu, "the end of QEMU")
    sent = await send(a, copy)
    assert (sent.compared, sent.changed_bytes) == (("root",), 4 * KIB)
    assert await digests(a, await restore(a, copy, sent)) == await digests(a, vm)


async def test_a_kernel_travels_once_and_becomes_an_image(host, tmp_path):
    (tmp_path / "kernel").write_bytes(content := noise(100_001))
    async with host.running() as a, contextlib.aclosing(CopyStore(a.pools, "local")) as copies:
        equip(a)
        await bring(a, "linux", tmp_path / "kernel")
        vm = await create(a, "db", kernel="linux", start=False)
        copy = copies.copy("dr", "", vm.id)
        await send(a, copy, held=True)
        sent = await send(a, copy, held=True)
        assert sent.read_bytes == 0
        new, [image] = await restore_round(a.pools, copy, sent.id, new_id(), unchanged, pool_map={})
        assert (new.kernel, image.name, image.sha256) == (
            image.id,
            "linux",
            sha256(content).hexdigest(),
        )
        assert (a.pools.get("local").images / image.file).read_bytes() == content


@pytest.mark.parametrize("name", ["site-1", "backup-1"])
async def test_edits_wait_for_the_tasks_of_a_round_or_a_backup(host, name):
    async with host.running() as a:
        vm = await create(a, "db", start=False)
        ports = PortSettings(a.node[Orchestration].host, AsyncMock(), AsyncMock())
        begun, released = trio.Event(), trio.Event()

        async def hold(*_):
            begun.set()
            await released.wait()

        async with a.temporary_snapshots.reading(vm, name), trio.open_nursery() as nursery:
            nursery.start_soon(a.temporary_snapshots.create, vm, name, "", "", hold)
            await begun.wait()
            nursery.start_soon(a.vms.edit, EditVm(vm="db", description="edited"))
            nursery.start_soon(ports.change, vm.id, lambda vm: vm.model_copy(update={"cpus": 2}))
            await trio.testing.wait_all_tasks_blocked()
            released.set()
        await idle(a)
        now = vm_named(a.inventory, "db")
        assert (now.description, now.cpus, now.snapshots) == ("edited", 2, ())


async def test_a_round_waits_for_the_repetition_of_a_replica_round_that_was_aborted(
    pair, monkeypatch
):
    a, _ = pair
    begun, ended, untouched = trio.Event(), [], a.replication._send_and_record_round

    async def hang_once(*arguments):
        if not begun.is_set():
            begun.set()
            await trio.sleep_forever()
        ended.append(await untouched(*arguments))

    monkeypatch.setattr(a.replication, "_send_and_record_round", hang_once)
    monkeypatch.setattr(
        "novacron.orchestration.availability.replication.service.RESTART_POLLS", 1000
    )
    vm = await create(a, "db", disk_bytes=MIB, start=False, replicate_seconds=3600)
    await begun.wait()
    await a.replication.pause_for_task(vm.id)
    await a.replication.wait_round(vm.id)
    assert ended
