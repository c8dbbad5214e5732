"""Takeovers, recoveries and paused guests on a shared LVM pool, with real nodes, LVM and QEMU."""

import contextlib
import fcntl
import os
import struct

import pytest

from novacron.orchestration.availability.outages import core, relocation, service, watch, witness
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.lvm import fencing
from novacron.units import MIB
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.storage.lvm import hosts
from novacron.vm.storage.lvm.service.reservation_messages import ArrayClient
from tests.orchestration.qemu_host import create, do, state, submit, until
from tests.orchestration.storage.lvm.nodes import add_pool, has_pool, san_cluster
from tests.vm.storage.lvm.service.scsi_array import target_of
from tests.vm_names import has_vm

pytestmark = pytest.mark.slow

BOTH, NEITHER = [True, True], [False, False]
SET_READ_ONLY = 0x125D
# For ever: write the second sector through the BIOS, and wait for the next tick.
WRITER = bytes.fromhex("fb b80103 b90200 ba8000 bb007c cd13 f4 ebee")


@pytest.fixture(autouse=True)
def _short_polls(monkeypatch):
    monkeypatch.setattr(fencing, "POLL_SECONDS", 1.0)
    # Or a recovery would wait until the stopped node's claims have grown old.
    monkeypatch.setattr(hosts, "LIVE_SECONDS", 0.0)


def may_write(cluster, member):
    with target_of(cluster.san.directory) as target:
        return target.may_write(member.lvm_host.directory.name)


def keys(cluster):
    with target_of(cluster.san.directory) as target:
        return target.keys


def runs(member, name):
    return has_vm(member.parts, name) and state(member.parts, name)["state"] == "running"


async def is_proved(*members):
    await until(lambda: not any(one.parts.pools.get("san").why_no_failover() for one in members))


async def protected_vm(member):
    vm = await create(member.parts, "db", pool="san", on_node_loss="restart")
    await until(lambda: not member.parts.fence.exposed(vm), "its fail-over")
    return vm


async def writing_guest(parts):
    """Return a guest that keeps writing, and the device of its disk."""
    vm = await create(parts, "plain", pool="san")
    guest = parts.power.state(vm.id).guest
    for offset, byte in [*enumerate(WRITER), (510, 0x55), (511, 0xAA)]:
        line = f'qemu-io -d device-root/virtio-backend "write -q -P {byte} {offset} 1"'
        await guest.execute("human-monitor-command", {"command-line": line})
    await guest.execute("system_reset")
    group = parts.lvm.saved.groups["san"]
    async with group.opened([await group.get(vm.disks[0].file)]) as [device]:
        return vm, device


def refuse_writes(descriptor, is_refused):
    """As the array would. The stand-in has no say in what a loop device does."""
    fcntl.ioctl(descriptor, SET_READ_ONLY, struct.pack("i", is_refused))


@pytest.mark.usefixtures("real_firmware")
async def test_a_takeover_locks_the_host_out_and_its_other_vm_resumes_once_its_copy_has_ended(
    new_data_directory, tmp_path, monkeypatch
):
    async with san_cluster(
        "abc", new_data_directory, tmp_path, blind="c", failover=True
    ) as cluster:
        a, b, _ = cluster.members
        await is_proved(a, b)
        before = keys(cluster)
        db = await protected_vm(b)
        await do(b.parts, b.parts.migration.migrate, MigrateVm(vm="db", to="a"))
        await until(lambda: runs(a, "db") and not a.parts.fence.exposed(db), "its fail-over")
        plain, device = await writing_guest(a.parts)
        assert keys(cluster) == before

        register, takeovers, seen = ArrayClient.register, b.failover.takeovers, []
        copy, register_vm = a.parts.power.state(db.id).guest, takeovers.register

        async def note_copy(*arguments):
            seen.append(("copy has ended", copy.ended.is_set()))
            await register(*arguments)

        async def note_array(*arguments, **more):
            seen.append(("may write", may_write(cluster, a)))
            await register_vm(*arguments, **more)

        monkeypatch.setattr(ArrayClient, "register", note_copy)
        monkeypatch.setattr(takeovers, "register", note_array)
        a.has_quorum = False
        await until(lambda: seen, "the takeover")
        own = a.parts.lvm.fencing._shared("san").own
        await until(lambda: own.why_not_writable, "the next look at the array")
        descriptor = os.open(device, os.O_RDONLY)
        try:
            refuse_writes(descriptor, True)
            await until(lambda: a.parts.power.state(plain.id).guest.has_disk_error, "the pause")
        finally:
            refuse_writes(descriptor, False)
            os.close(descriptor)
        await until(lambda: runs(b, "db"), "the start")
        assert (await a.parts.lvm.fencing.facts("san")).locked_out
        assert not runs(a, "plain")

        a.has_quorum = True
        await until(lambda: runs(a, "plain"), "the resumption")
        assert seen == [("may write", NEITHER), ("copy has ended", True)]
        assert (may_write(cluster, a), has_vm(a.parts, "db")) == (BOTH, False)


async def test_a_living_host_that_has_lost_the_array_is_locked_out_and_so_is_a_recovered_vms(
    new_data_directory, tmp_path, monkeypatch
):
    seconds = {"CHECK": 1.0, "FAULT": 3.0, "STEADY": 1.0, "RECOVERY": 6.0, "START": 0.0}
    for module in (core, relocation, service, watch, witness):
        for name in seconds.keys() & {one.removesuffix("_SECONDS") for one in vars(module)}:
            monkeypatch.setattr(module, f"{name}_SECONDS", seconds[name])
    async with san_cluster("ab", new_data_directory, tmp_path, failover=True) as cluster:
        a, b = cluster.members
        await is_proved(a, b)
        await protected_vm(a)
        plain = await create(a.parts, "plain", pool="san", start=False)
        await b.is_indexed(plain)
        with target_of(cluster.san.directory) as target:
            target.down = target.paths_of(a.lvm_host.directory.name)
        await until(lambda: runs(b, "db"), "the restart")
        assert may_write(cluster, a) == NEITHER
        with target_of(cluster.san.directory) as target:
            target.down = []
        group = a.parts.lvm.saved.groups["san"]
        await until(lambda: may_write(cluster, a) == BOTH, "the registration")
        async with group.changing():
            pass

        await a.stop()
        assert may_write(cluster, a) == BOTH
        await b.recover("plain", node_is_off=True)
        assert may_write(cluster, a) == NEITHER


async def test_a_pool_without_reservations_refuses_fail_over_and_recovers_only_on_an_operators_word(
    new_data_directory, tmp_path, monkeypatch
):
    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as cluster:
        a, b = cluster.members
        with target_of(cluster.san.directory) as target:
            target.has_reservations = False
        await add_pool(a.parts, a.lvm_host)
        await has_pool(b)
        wanted = CreateVm(name="db", pool="san", disk_bytes=MIB, on_node_loss="restart")
        with pytest.raises(VmConflictError, match="refuses fail-over: the array has no SCSI-3"):
            await submit(a.parts, wanted)
        db = await create(a.parts, "db", pool="san", start=False)
        await b.is_indexed(db)
        with pytest.raises(VmConflictError, match="a is up"):
            await b.parts.lvm.fencing.confirm_off("san", "a")
        await a.stop()
        a.cluster.removed["a"] = None
        with pytest.raises(VmUnavailableError, match="refuses fail-over"):
            await b.recover("db")

        takeovers, catalog = b.failover.takeovers, b.failover.takeovers._catalog
        as_only_writer, record = takeovers.as_only_writer, catalog.view()[db.id]

        @contextlib.asynccontextmanager
        async def overtaken(vm, former, confirm):
            later = record.model_copy(update={"generation": vm.current_generation() + 1})

            def confirm_later():
                with monkeypatch.context() as patch:
                    patch.setattr(catalog, "view", lambda: {db.id: later})
                    confirm()

            async with as_only_writer(vm, former, confirm_later):
                yield

        with monkeypatch.context() as patch:
            patch.setattr(takeovers, "as_only_writer", overtaken)
            with pytest.raises(AssertionError, match="another node has taken over"):
                await b.recover("db", node_is_off=True)
        assert not has_vm(b.parts, "db")
        await b.parts.lvm.fencing.confirm_off("san", "a")
        await b.recover("db", node_is_off=True)
        assert has_vm(b.parts, "db")
