"""Guests whose disk requests fail on the host. An immutable file refuses QEMU's writes for real.

tests/lab/guest/nfs_lost_locks.py has the descriptors that stay dead, and
tests/guest/emulated_devices.py has SCSI, whose repeated requests SeaBIOS takes for failed.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import subprocess

import pytest

from novacron.orchestration.checks.doctor.disk_errors import check_disk_errors
from novacron.orchestration.frame.requests import OfVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes.vm_catalog.records import TAKEOVERS, Takeover, takeover_key
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.orchestration.storage.requests import OfSnapshot, TakeSnapshot
from novacron.orchestration.vms import stalled_guests
from novacron.orchestration.vms.metrics import faults
from novacron.vm.devices.drive import Drive
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.qemu import disk_io, error_log
from novacron.vm.qemu.command_line import CONSOLE_LOG
from novacron.vm.storage import qcow2
from tests.orchestration.qemu_host import MIB, bring, create, disk_path, do, failure, state, until
from tests.orchestration.sharing import cluster_of
from tests.trials.counters import build_image

pytestmark = [pytest.mark.slow, pytest.mark.root("it makes files immutable")]
FAILURE = "I/O error on disk root in pool team; "


async def writing_vm(parts, tmp_path, pool="team", **more):
    """Its guest halts for ever at the first error that it sees."""
    await bring(parts, "journal", build_image(tmp_path, "journal"), "disk", pool)
    vm = await create(parts, "db", image="journal", pool=pool, disk_bytes=256 * MIB, **more)
    await writes(parts, vm)
    return vm, parts.power.state(vm.id).guest


async def writes(parts, vm):
    def said():
        text = (parts.hypervisor.directory(vm.id) / CONSOLE_LOG).read_bytes()
        assert b"!" not in text, "a confirmed write is missing"
        return text.count(b"#")

    goal = said() + 3
    await until(lambda: said() >= goal, "the guest's writes")


@contextlib.contextmanager
def refusing_writes(parts, vm):
    path = disk_path(parts, parts.inventory.vms[vm.id].disks[0]).resolve()
    subprocess.run(["chattr", "+i", path], check=True)
    try:
        yield path
    finally:
        subprocess.run(["chattr", "-i", path], check=True)


async def waits(parts, because):
    await until(lambda: because in state(parts, "db")["why"], f"the wait because {because}")
    assert state(parts, "db")["state"] == "paused"


@contextlib.asynccontextmanager
async def failover_vm(new_data_directory, tmp_path, **more):
    async with cluster_of("ab", new_data_directory, tmp_path, failover=True) as (a, _):
        vm, guest = await writing_vm(a.parts, tmp_path, on_node_loss="restart", **more)
        await until(lambda: not a.parts.fence.exposed(vm), "its fail-over")
        yield a, vm, guest


async def cache_modes(guest):
    nodes = await guest.execute("query-named-block-nodes", {"flat": True})
    return {one["node-name"]: one["cache"]["direct"] for one in nodes}


@pytest.mark.parametrize("bus", ["virtio", "sata"])
async def test_a_guest_pauses_is_reported_and_continues(new_data_directory, tmp_path, bus):
    async with failover_vm(new_data_directory, tmp_path, disk_bus=bus) as (member, vm, guest):
        a = member.parts
        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        modes = await cache_modes(guest)
        with refusing_writes(a, vm) as path:
            await waits(a, FAILURE + "the VM waits because its disk file cannot be used")
            await until(lambda: faults._disk_failing.values == {("db", "team"): 1}, "the metric")
            finding = await check_disk_errors(a)
            assert (finding.status, finding.summary) == ("failed", f"db: {state(a, 'db')['why']}")
            with pytest.raises(VmUnavailableError, match="cannot be used"):
                await a.vms.resume(OfVm(vm="db"))
            with pytest.raises(VmConflictError, match="I/O error on disk root"):
                await guest.request_shutdown()
            task = await a.migration.migrate(MigrateVm(vm="db", to="b"), "test")
            assert "it is paused by an I/O error on disk root" in (await failure(a, task))["why"]
        await writes(a, vm)
        assert (a.power.state(vm.id).guest, state(a, "db")["why"]) == (guest, "")
        assert qcow2.is_in_use(path)
        assert await cache_modes(guest) == modes
        assert (await check_disk_errors(a)).status == "ok"
        await until(lambda: not faults._disk_failing.values, "the end of the alert")
        assert ("db", "team") in faults._disk_failed.values
        # The first repair must not make the seed or the image pass for disks without direct I/O.
        with refusing_writes(a, vm):
            await waits(a, FAILURE + "the VM waits because its disk file cannot be used")
        await writes(a, vm)
        assert (a.power.state(vm.id).guest, await cache_modes(guest)) == (guest, modes)
        # It commits into a file that was reopened while it was read-only.
        await do(a, a.snapshots.delete, OfSnapshot(vm="db", snapshot="s"))
        await writes(a, vm)


async def test_a_pause_by_an_operator_outlasts_the_repair(new_data_directory, tmp_path):
    async with failover_vm(new_data_directory, tmp_path) as (member, vm, guest):
        a = member.parts
        with refusing_writes(a, vm):
            await waits(a, FAILURE)
            await a.vms.pause(OfVm(vm="db"))
        await until(lambda: not state(a, "db")["why"], "the repair")
        assert not (await guest.execute("query-status"))["running"]

        await member.stop(power_off=False)
        await member.boot()
        a = member.parts
        await until(lambda: vm.id in a.stalled_guests.failed_at, "the error that QEMU still names")
        await until(lambda: not state(a, "db")["why"], "the second repair")
        assert not (await a.power.state(vm.id).guest.execute("query-status"))["running"]
        await a.vms.resume(OfVm(vm="db"))
        await writes(a, vm)


def lock_as_writer(file):
    for byte in (101, 201):  # As another QEMU writes, and lets no one else.
        lock = qcow2.LOCK_REQUEST.pack(fcntl.F_RDLCK, os.SEEK_SET, byte, 1, 0)
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, lock)


async def test_a_qemu_never_writes_again_after_another_writer_has_come_and_gone(
    new_data_directory, tmp_path
):
    async with failover_vm(new_data_directory, tmp_path) as (member, vm, _):
        a = member.parts
        with disk_path(a, vm.disks[0]).open("rb") as other:
            with refusing_writes(a, vm) as path:
                await waits(a, FAILURE)
                await a.vms.pause(OfVm(vm="db"))  # It delays the restart.
                lock_as_writer(other)
            await waits(a, "but an operator has paused it")
        written_at = path.stat().st_mtime_ns

        await member.stop(power_off=False)
        await member.boot()
        a = member.parts
        await waits(a, "it needs a restart (another process may have written")
        task = await a.snapshots.create(TakeSnapshot(vm="db", name="s", memory=False), "test")
        assert (await failure(a, task))["remedy"] == "novacron vm restart --force db"
        guest = a.power.state(vm.id).guest
        await do(a, a.commands.stop, StopVm(vm="db", force=True))
        assert not guest.exited_cleanly
        assert path.stat().st_mtime_ns == written_at


async def test_the_pool_is_checked_if_a_disk_keeps_failing_while_it_is_being_copied(
    new_data_directory, tmp_path, monkeypatch
):
    monkeypatch.setattr(stalled_guests, "FIRST_DELAY_SECONDS", 0.05)
    async with failover_vm(new_data_directory, tmp_path) as (member, vm, guest):
        a = member.parts
        a.stalled_guests.forget_attempts(guest)
        a.stalled_guests._attempts[guest].incomplete.add("root")  # as for a live restore
        with refusing_writes(a, vm):
            await waits(a, "its disk file cannot be used")
        await writes(a, vm)
        assert a.power.state(vm.id).guest is guest


async def test_a_qemu_is_not_resumed_if_another_process_has_locked_its_disk(
    new_data_directory, tmp_path
):
    async with failover_vm(new_data_directory, tmp_path) as (member, vm, guest):
        a = member.parts
        with disk_path(a, vm.disks[0]).open("rb") as other:
            with refusing_writes(a, vm):
                await waits(a, FAILURE)
                resumed_at = guest.resumed_at
                lock_as_writer(other)
            await until(guest.settled.is_set, "the end of QEMU")
        assert guest.resumed_at == resumed_at
        assert "another process may have written to its disks" in guest.exit_reason
        await until(lambda: state(a, "db")["state"] == "running", "the restart")
        await writes(a, vm)


async def test_a_vm_with_lost_uefi_variables_restarts(new_data_directory, tmp_path):
    async with cluster_of("ab", new_data_directory, tmp_path, failover=True) as (member, _):
        a = member.parts
        vm = await create(a, "db", pool="team", firmware="uefi", on_node_loss="restart")
        await until(lambda: not a.fence.exposed(vm), "its fail-over")
        guest = a.power.state(vm.id).guest

        def fail():
            guest.disk_errors.failed["root"] = False
            guest.set_disk_outlook()

        # A node that dies between the two halves of a reopening leaves this.
        modes = await cache_modes(guest)
        nodes = await guest.execute("query-named-block-nodes", {"flat": True})
        [name] = [
            one["node-name"]
            for one in nodes
            if (one["drv"], one["ro"]) == ("file", False) and one["file"].endswith(".fd")
        ]
        line = {"command-line": f'qemu-io {name} "reopen -o cache.direct=off"'}
        await guest.execute("human-monitor-command", line)
        assert await cache_modes(guest) != modes
        fail()
        await until(lambda: guest.stopped_at and guest.state == "running", "the repair")
        assert await cache_modes(guest) == modes
        with (guest.directory / error_log.FILE_NAME).open("a") as log:
            log.write("qemu-system-x86_64: Could not update PFLASH: Input/output error\n")
        fail()
        await until(guest.settled.is_set, "the end of QEMU")
        assert guest.exit_reason.endswith("a change of the UEFI variables was lost")


async def test_a_vm_without_direct_io_restarts_but_only_with_a_quorum_and_only_once(
    new_data_directory, tmp_path
):
    async with cluster_of("ab", new_data_directory, tmp_path) as (member, _):
        a = member.parts
        vm, guest = await writing_vm(a, tmp_path, restart="no")
        member.has_quorum = False
        with refusing_writes(a, vm):
            await waits(a, FAILURE)
        await waits(a, "this node cannot reach a quorum")
        with pytest.raises(VmUnavailableError, match="quorum"):
            await a.vms.resume(OfVm(vm="db"))
        task = await a.snapshots.create(TakeSnapshot(vm="db", name="s", memory=False), "test")
        assert "quorum" in (await failure(a, task))["why"]
        assert not guest.ended.is_set()

        member.has_quorum = True
        await until(lambda: a.power.state(vm.id).guest not in (None, guest), "the restart")
        await writes(a, vm)
        told = [one.data.get("why", "") for one in a.events.since(0, "vm", None)]
        reason = "after an I/O error on disk root in pool team: the VM has no direct I/O"
        assert [why for why in told if reason in why]

        with refusing_writes(a, vm):
            await waits(a, FAILURE)
        await waits(a, "its last restart has not helped")
        with pytest.raises(VmConflictError, match="no direct I/O"):
            await a.vms.resume(OfVm(vm="db"))


async def test_a_vm_that_was_recovered_elsewhere_is_neither_resumed_nor_restarted(
    new_data_directory, tmp_path
):
    async with cluster_of("ab", new_data_directory, tmp_path) as (member, other):
        a = member.parts
        vm, guest = await writing_vm(a, tmp_path)
        a.stop_work(a.ownership.controller.name)
        with refusing_writes(a, vm):
            await waits(a, "its disk file cannot be used")
            notice = Takeover(generation=vm.current_generation() + 1, node_name="b")
            put = TAKEOVERS.put(takeover_key("a", vm.id), notice)
            await other.service.collections.commit([], [put])
            await waits(a, "another node has taken the VM over")
        with pytest.raises(VmConflictError, match="no longer on this node"):
            await a.vms.resume(OfVm(vm="db"))
        assert (a.power.state(vm.id).guest, guest.state) == (guest, "paused")


async def test_a_vm_with_the_default_direct_io_continues_and_keeps_its_image_cached(
    host, tmp_path, monkeypatch
):
    monkeypatch.setattr(disk_io, "suits_native_aio", lambda _, direct: direct)
    async with host.running() as parts:
        vm, guest = await writing_vm(parts, tmp_path, "local", disk_cache="auto")
        await do(parts, parts.snapshots.create, TakeSnapshot(vm="db", name="s", memory=False))
        modes = await cache_modes(guest)
        with refusing_writes(parts, vm):
            await waits(parts, "its disk file cannot be used")
        await writes(parts, vm)
        assert (parts.power.state(vm.id).guest, await cache_modes(guest)) == (guest, modes)
        await do(parts, parts.snapshots.delete, OfSnapshot(vm="db", snapshot="s"))
        await writes(parts, vm)
        nodes = await guest.execute("query-named-block-nodes", {"flat": True})
        files = [one for one in nodes if one["drv"] == "file" and "seed" not in one["file"]]
        assert {("/images/" in one["file"], one["cache"]["direct"]) for one in files} == {
            (True, False),
            (False, True),
        }


async def test_an_error_while_the_node_is_down_is_found_without_any_cluster(host, tmp_path):
    async with host.running() as parts:
        vm, guest = await writing_vm(parts, tmp_path, "local")
    with refusing_writes(parts, vm):
        async with host.running() as parts:
            await waits(parts, "I/O error on disk root in pool local; the VM waits because")
    async with host.running() as parts:
        await until(lambda: "no direct I/O" in (state(parts, "db")["last_exit"] or ""), "the kill")
        await until(lambda: state(parts, "db")["pid"] not in (None, guest.process.pid), "a start")
        await writes(parts, vm)


async def test_errors_that_an_earlier_release_passes_on_are_named_and_repaired(
    new_data_directory, tmp_path, monkeypatch
):
    monkeypatch.setattr(Drive, "error_policy", {"werror": "enospc", "rerror": "report"})
    named = "I/O error on disk root in pool team has reached the guest"
    async with failover_vm(new_data_directory, tmp_path) as (a, vm, guest):
        with refusing_writes(a.parts, vm):
            await waits(a.parts, FAILURE + "the VM waits because")
        await until(lambda: state(a.parts, "db")["why"].startswith(named), "the repair")
        assert (a.parts.power.state(vm.id).guest, guest.state) == (guest, "running")
        await a.stop(power_off=False)
        await a.boot()
        await until(lambda: state(a.parts, "db")["why"].startswith(named), "the counters")
        assert (await check_disk_errors(a.parts)).code == "vm_disks.reached_guest"


async def test_a_qemu_that_ceph_has_blocklisted_is_restarted(ceph, new_data_directory, tmp_path):
    ceph.new_pool()
    async with cluster_of("a", new_data_directory, tmp_path, failover=True) as [member]:
        parts = member.parts
        try:
            await parts.ceph.add(AddPool(**ceph.request()))
            vm, guest = await writing_vm(parts, tmp_path, "fast", on_node_loss="restart")
            for client in {one for image in ceph.images() for one in ceph.watchers(image)}:
                ceph.ceph("osd", "blocklist", "add", client)
            await until(guest.settled.is_set, "the end of QEMU")
            assert guest.exit_reason.endswith("in pool fast: Ceph keeps refusing QEMU's connection")
            await until(lambda: state(parts, "db")["state"] == "running", "the restart")
            await writes(parts, vm)
        finally:
            await parts.rbd_pools.close()
