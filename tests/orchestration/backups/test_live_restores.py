"""VMs that start from a backup at once, and whose disks are copied afterwards."""

import os
import signal

import pytest
import trio

from novacron.api.operations import response_models
from novacron.orchestration.backups import live_copies, runner
from novacron.orchestration.backups.component import Backups
from novacron.orchestration.backups.creation import BackupTask
from novacron.orchestration.backups.holds import HOLDS
from novacron.orchestration.backups.host_shutdown import serve_backup
from novacron.orchestration.backups.requests import (
    AttachBackup,
    CreateBackup,
    OfBackup,
    ReplaceFromBackup,
    RestoreBackup,
)
from novacron.orchestration.backups.runner import RetentionTask
from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.host import unfinished_disks
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    MoveDisk,
    ResizeDisk,
    TakeSnapshot,
)
from novacron.orchestration.vms.live_copies import copies
from novacron.units import GIB
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.live import disk_stream
from novacron.vm.qemu.qmp import QmpMonitor
from novacron.vm.storage import block_nodes, nbd
from novacron.vm.storage.backup_chains import RESTORE_SOCKET
from tests.orchestration.backups.nodes import (
    assert_no_leftovers,
    back_up,
    disks,
    listed,
    migrate,
    restored,
)
from tests.orchestration.backups.test_runner import calendar as calendar
from tests.orchestration.backups.test_runner import count, set_schedule
from tests.orchestration.qemu_host import (
    MIB,
    create,
    disk_path,
    do,
    ended,
    failure,
    layers,
    state,
    until,
)
from tests.orchestration.replicas import write
from tests.vm.backups.repositories import PASSWORD
from tests.vm_names import id_of, vm_named
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow

LIVE = RestoreBackup(target="vault", source="db", live=True)
TIB = 1024 * GIB
WRITTEN = b"\x07" * 1024


@pytest.fixture
def copying(monkeypatch):
    """No copy begins until this event is set."""
    allowed, advance = trio.Event(), disk_stream.advance

    async def advance_if_allowed(*arguments):
        return await advance(*arguments) if allowed.is_set() else disk_stream.Step()

    monkeypatch.setattr(disk_stream, "advance", advance_if_allowed)
    monkeypatch.setattr(copies, "POLL_INTERVAL_SECONDS", 0.05)
    return allowed


async def lose_db(a, *, increments=0, **more):
    """Back up a VM with two disks and delete it. Returns their content."""
    vm = await create(a, "db", disk_bytes=24 * MIB, **more)
    await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    noise = disk_path(a, vm.disks[0]).with_name("noise")
    noise.write_bytes(os.urandom(20 * MIB))
    noise.chmod(0o644)
    await write(a, f"write -s {noise} 1M 20M")
    noise.unlink()
    await write(a, "write -P 1 0 64k", "data")
    await back_up(a)
    for number in range(increments):
        await write(a, f"write -P {number + 2} {number + 2}M 100k")
        await write(a, f"write -z {number + 8}M 128k")
        await back_up(a)
    content = disks(a)
    await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
    return content


def with_write(content, offset):
    root = content["root"]
    return content | {"root": root[:offset] + WRITTEN + root[offset + len(WRITTEN) :]}


async def copied(parts):
    await until(
        lambda: not any(one.restoring for one in vm_named(parts.inventory, "db").disks), "the copy"
    )
    await until(lambda: not parts.context.cluster.view(HOLDS), "the release of the backup")


async def waiting_for(parts, cause):
    vm = vm_named(parts.inventory, "db")
    await until(lambda: cause in parts.backups.live_copies.progress(vm)[1], cause)


async def test_a_shutdown_of_the_host_serves_the_backup_without_the_master_key(
    a, copying, tmp_path, monkeypatch
):
    (runtime := tmp_path / "runtime").mkdir()
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(runtime))
    await create(a, "db", start=False)
    await back_up(a)
    await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
    await do(a, a.backups.restores.restore, LIVE)
    [kept] = runtime.iterdir()
    assert kept.stat().st_mode & 0o777 == 0o600

    # It gets neither a keyring nor the data directory.
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_backup, None, None, vm_named(a.inventory, "db"), tmp_path / "run")
        await until((tmp_path / "run" / RESTORE_SOCKET).is_socket, "the backup's server")
        nursery.cancel_scope.cancel()
    copying.set()
    await copied(a)
    assert list(runtime.iterdir()) == []


async def test_a_vm_runs_before_its_disks_are_copied_and_needs_them_for_all_else(a, b, copying):
    content = await lose_db(a, increments=2)
    result = await do(a, a.backups.restores.restore, LIVE)
    assert result["vm"]["state"] == "running", result["warning"]
    await write(a, f"write -P 7 {2 * MIB + 512} 1k")
    view = response_models.Vm.model_validate(await a.vms.view(id_of(a, "db")))
    assert (view.live_restore.disks, view.live_restore.percent) == (["root", "data"], 0)
    assert sum(disk.used_bytes for disk in view.disks) < 2 * MIB
    for name in ("cmdline", "environ"):
        assert PASSWORD.encode() not in await trio.Path(f"/proc/{view.pid}/{name}").read_bytes()

    for parts, action, request in (
        (a, a.snapshots.create, TakeSnapshot(vm="db", name="early")),
        (a, a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=64 * MIB)),
        (a, a.disk_moves.move, MoveDisk(vm="db", disk="root", pool="team")),
        (a, a.clones.clone, CloneVm(vm="db", name="twin")),
        (a, a.migration.migrate, MigrateVm(vm="db", to="b")),
        (a, a.backups.creation.create, CreateBackup(vm="db", target="vault")),
        (a, a.backups.disks.replace, ReplaceFromBackup(vm="db", target="vault")),
        (
            b,
            b.backups.targets.delete_backup,
            OfBackup(target="vault", backup=view.live_restore.backup),
        ),
    ):
        try:
            error = await failure(parts, await action(request, "test"))
        except VmConflictError as exc:
            error = {"code": exc.code, "why": exc.why}
        assert (error["code"], "live restore" in error["why"]) == ("vm.conflict", True), request
    with pytest.raises(VmConflictError, match="live restore"):
        await b.backups.targets.remove("vault")
    for earlier in (await listed(b))[:2]:
        await do(b, b.backups.targets.delete_backup, OfBackup(target="vault", backup=earlier["id"]))
    await assert_no_leftovers(a)

    copying.set()
    await copied(a)
    content = with_write(content, 2 * MIB + 512)
    assert (disks(a), layers(a, "db")) == (content, ["data", "root"])
    assert (await a.vms.view(id_of(a, "db")))["live_restore"] is None
    await do(
        b, b.backups.targets.delete_backup, OfBackup(target="vault", backup=result["backup"]["id"])
    )
    await back_up(a)
    await migrate(a, "b")
    assert disks(b) == await restored(b) == content


async def test_the_copy_goes_on_after_a_kill_with_or_without_a_guest(a, copying):
    content = await lose_db(a, restart="no")
    await do(a, a.backups.restores.restore, LIVE)
    await write(a, f"write -P 7 {3 * MIB} 1k")
    os.kill(state(a, "db")["pid"], signal.SIGKILL)
    await until(lambda: vm_named(a.inventory, "db").wanted == "stopped", "the exit")
    copier = disk_stream.Copier(a.hypervisor, a.pools, vm_named(a.inventory, "db").id)
    await wait_for_copier(copier)
    assert await loads_before_ready(a)
    await do(a, a.commands.start, OfVm(vm="db"))
    assert not await copier.is_running()
    await write(a, f"write -P 7 {5 * MIB} 1k")
    await do(a, a.commands.stop, StopVm(vm="db", force=True))

    copying.set()
    await copied(a)
    assert not await copier.is_running()
    assert not await loads_before_ready(a)
    assert disks(a) == with_write(with_write(content, 3 * MIB), 5 * MIB)
    await assert_no_leftovers(a)


async def test_a_restore_whose_start_is_cancelled_says_that_the_vm_did_not_start(a, monkeypatch):
    await create(a, "db")
    await back_up(a)
    await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
    starting = trio.Event()

    async def start_for_ever(vm):
        starting.set()
        await trio.sleep_forever()

    monkeypatch.setattr(a.power, "start", start_for_ever)
    restore = await a.backups.restores.restore(LIVE, "test")
    await starting.wait()
    [start] = [one for one in a.tasks.unfinished() if one.kind == "vm.start"]
    await a.tasks.cancel(start.id)
    result = (await a.tasks.wait_ended(restore.id)).result
    assert result["vm"]["state"] == "stopped"
    assert "db did not start: Starting db was cancelled" in result["warning"]
    await copied(a)


async def loads_before_ready(parts):
    """Not the instance's own method: the fixture loads every feature."""
    return await parts.node[Backups].is_needed_by_running_vms()


async def wait_for_copier(copier):
    with trio.fail_after(DEADLINE):
        while not await copier.is_running():
            await trio.sleep(0.02)


async def test_a_vanished_target_loses_no_write(a, copying, tmp_path):
    content = await lose_db(a)
    await do(a, a.backups.restores.restore, LIVE)
    await write(a, f"write -P 7 {MIB} 1k")
    (tmp_path / "vault").rename(tmp_path / "away")
    copying.set()
    await waiting_for(a, "No such file")
    await until(lambda: live_copies._waiting.values == {("db",): 1}, "the metric of the alert")
    await do(a, a.commands.stop, StopVm(vm="db", force=True))

    (tmp_path / "away").rename(tmp_path / "vault")
    await do(a, a.commands.start, OfVm(vm="db"))
    await copied(a)
    assert not live_copies._waiting.values
    assert disks(a) == with_write(content, MIB)


async def test_retention_on_another_node_spares_a_backup_until_it_is_copied(a, b, copying):
    async def run(arguments):
        return await ended(b, await b.tasks.enqueue(arguments, "nightly"))

    vm = await create(b, "original", start=False)
    await set_schedule(b, all=True, keep_last=1)
    for due_at in (1, 2):
        await run(BackupTask(vm=vm.id, target="vault", schedule="nightly", due_at=due_at))
    older, _ = (one["id"] for one in await listed(b))
    await do(a, a.backups.restores.restore, LIVE.model_copy(update={"source": older, "name": "db"}))
    assert (await run(RetentionTask(schedule="nightly")))["deleted"] == []

    copying.set()
    await copied(a)
    assert (await run(RetentionTask(schedule="nightly")))["deleted"] == [older]


async def test_a_schedule_waits_for_the_copy_and_nothing_counts_as_failed(
    a, copying, calendar, nursery
):
    await create(a, "original", start=False)
    await back_up(a, "original")
    request = LIVE.model_copy(update={"source": "original", "name": "db"})
    await do(a, a.backups.restores.restore, request)
    by_hand = await a.backups.creation.create(CreateBackup(vm="db", target="vault"), "test")
    assert (await failure(a, by_hand))["what"] == "cannot back up db"
    site_round = by_hand.model_copy(update={"kind": "site.prepare"})
    with pytest.raises(VmConflictError, match="cannot copy db to another site"):
        unfinished_disks.check_task(site_round, vm_named(a.inventory, "db"))

    await set_schedule(a, vms=["db"])
    calendar.days, controller = 2, a.backups.runner.controller
    runs = controller.status()["runs"]
    nursery.start_soon(controller.run)
    await until(lambda: controller.status()["runs"] > runs + 2)
    assert sum(task["kind"] == "backup.create" for task in a.tasks.list()) == 2
    assert (runner._failed.values, [*runner._overdue.values]) == ({}, [("db", "nightly")])
    copying.set()
    await until(lambda: count(a, "backup.expire"), "the scheduled backup")
    assert (count(a, "backup.create"), count(a, "backup.create", "failed")) == (2, 1)


async def test_a_backup_is_released_with_the_vm_that_reads_it(a, b, copying):
    await lose_db(a)
    backup = (await do(a, a.backups.restores.restore, LIVE))["backup"]["id"]
    deletion = OfBackup(target="vault", backup=backup)
    await do(a, a.backups.disks.attach, AttachBackup(vm="db", target="vault", disk="data"))
    await create(b, "rescue")
    assert not await loads_before_ready(b)
    await do(b, b.backups.disks.attach, AttachBackup(vm="rescue", source="db", target="vault"))
    await do(a, a.commands.stop, StopVm(vm="db", force=True))
    assert await loads_before_ready(b)
    vm = vm_named(a.inventory, "db")
    await wait_for_copier(copier := disk_stream.Copier(a.hypervisor, a.pools, vm.id))
    await do(a, a.vms.delete, DeleteVm(vm="db"))
    holds = a.context.cluster.view
    await until(lambda: [one.vm_name for one in holds(HOLDS).values()] == ["rescue"], "one hold")
    assert not await copier.is_running()
    assert not a.hypervisor.directory(vm.id).exists()
    error = await failure(a, await a.backups.targets.delete_backup(deletion, "test"))
    assert error["remedy"] == "novacron backup detach rescue"

    await do(b, b.commands.stop, StopVm(vm="rescue", force=True))
    await until(lambda: not holds(HOLDS), "the release of the backup")
    await do(a, a.backups.targets.delete_backup, deletion)
    await assert_no_leftovers(a)


async def test_a_copier_is_not_awaited_once_a_deletion_has_removed_its_socket(a, copying):
    await create(a, "db", start=False)
    await back_up(a)
    await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
    await do(a, a.backups.restores.restore, LIVE)
    await do(a, a.commands.stop, StopVm(vm="db", force=True))
    vm = vm_named(a.inventory, "db")
    await wait_for_copier(copier := disk_stream.Copier(a.hypervisor, a.pools, vm.id))
    async with a.backups.live_copies._locked(vm.id):  # as a step that has yet to connect
        await do(a, a.vms.delete, DeleteVm(vm="db"))
        assert await copier.is_running()
        with pytest.raises(VmNotFoundError, match="was deleted"):
            async with copier.connected():
                pass
    await until(lambda: not a.context.cluster.view(HOLDS), "the release of the backup")
    assert not await copier.is_running()


async def test_an_error_on_an_attached_backup_leaves_the_vm_alone(a):
    guest = a.power.state((await create(a, "db")).id).guest
    await back_up(a)
    await do(a, a.backups.disks.attach, AttachBackup(vm="db", target="vault"))
    [block] = [one for one in await guest.execute("query-blockstats") if "backup" in one["qdev"]]
    # What QEMU sends when a guest writes to it, or reads while the target is out of reach.
    for operation, reason in ("write", "Operation not permitted"), ("read", "Input/output error"):
        event = {"node-name": block["node-name"], "operation": operation, "reason": reason}
        guest._handle_qmp_event("BLOCK_IO_ERROR", event | {"action": "report"}, trio.current_time())
        assert (guest.state, guest.why, guest.disk_errors.failed) == ("running", "", {})


@pytest.mark.parametrize("has_guest", [True, False])
async def test_a_disk_of_terabytes_is_copied_without_a_walk_over_its_holes(
    a, copying, tmp_path, monkeypatch, has_guest
):
    size, expected = 8 * TIB, tmp_path / "expected"
    await trio.run_process(["qemu-img", "create", "-qf", "qcow2", expected, str(size)])

    async def write_both(*commands):
        for command in commands:
            await write(a, command)
        await trio.run_process(["qemu-io", *(f"-c{one}" for one in commands), expected])

    await create(a, "db", disk_bytes=size, restart="no")
    await write_both("write -qP 1 0 9M", "write -qP 2 3T 1M", f"write -qP 3 {size - 512} 512")
    await back_up(a)
    await write_both("write -qP 4 5T 1M", "write -qz 1M 1M")
    await back_up(a)
    await do(a, a.vms.delete, DeleteVm(vm="db", force=True))
    await do(a, a.backups.restores.restore, LIVE)
    await write_both("write -qP 5 3T 1k", "write -qz 5T 64k", "write -qP 6 7T 1k")

    cached, cache, interrupted = [], nbd.Export.copy_on_read, trio.Event()

    async def cache_until_interrupted(export, offset, length):
        if offset >= 5 * TIB and not interrupted.is_set():
            # What this QEMU has copied is not flushed, so the next must not rely on it.
            os.kill(state(a, "db")["pid"], signal.SIGKILL)
            await until(lambda: vm_named(a.inventory, "db").wanted == "stopped", "the exit")
            cached.clear()
            interrupted.set()
        cached.append(length)
        await cache(export, offset, length)

    walked, execute = [], QmpMonitor.execute

    async def record_walk(monitor, command, *arguments, **options):
        if command == "block-stream":
            nodes = await execute(monitor, "query-named-block-nodes")
            [disk] = (one["image"] for one in nodes if one["node-name"] == arguments[0]["device"])
            walked.append(disk["backing-image"]["virtual-size"])
        return await execute(monitor, command, *arguments, **options)

    monkeypatch.setattr(nbd.Export, "copy_on_read", cache_until_interrupted)
    monkeypatch.setattr(QmpMonitor, "execute", record_walk)
    if has_guest:
        interrupted.set()
    copying.set()
    await copied(a)
    assert walked == [0]
    assert 9 * MIB < sum(cached) < 12 * MIB
    vm = vm_named(a.inventory, "db")
    if has_guest:
        guest = a.power.state(vm.id).guest
        assert await guest.execute("query-block-exports") == []
        nodes = await block_nodes.query_block_node_names(guest)
        assert not [name for name in nodes if name.startswith("restore-")]
        await write_both("write -qP 7 6T 1k")
    await trio.run_process(["qemu-img", "compare", "-U", disk_path(a, vm.disks[0]), expected])
    await assert_no_leftovers(a)
