"""Three nodes with real QEMUs, of which the first loses its storage or its guests' link."""

from __future__ import annotations

import os
import re
import signal
from contextlib import asynccontextmanager

import pytest
import trio

from novacron.orchestration.availability.outages import core, relocation, service, watch, witness
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.orchestration.storage.requests import CloneVm, TakeSnapshot
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.live import overlays
from novacron.vm.networks.kernel.uplinks import read_links
from novacron.vm.storage.pool_identity import IDENTITY_FILE
from tests.orchestration.disk_contents import mebibytes
from tests.orchestration.qemu_host import MIB, create, disk_path, ended, failure, state, until
from tests.orchestration.replicas import write
from tests.orchestration.sharing import cluster_of
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.orchestration.vms.test_stalled_guests import refusing_writes, waits, writes, writing_vm
from tests.vm.networks.conftest import own_network as own_network
from tests.vm.networks.links import add_bridge, ip
from tests.vm_names import id_of

pytestmark = pytest.mark.slow
FAILS_OVER = {"on_node_loss": "restart", "disk_bytes": 2 * MIB}


@pytest.fixture(autouse=True)
def _shorter_waits(monkeypatch):
    seconds = {"CHECK": 1.0, "FAULT": 3.0, "STEADY": 1.0, "RECOVERY": 6.0, "START": 0.0}
    seconds["MIGRATION_RETRY"] = 0.0
    # QEMU's open files do not hang here, so a firmware's late reads would end the outage.
    seconds["READS"] = 0.0
    for module in (core, relocation, service, watch, witness):
        for name, value in seconds.items():
            if hasattr(module, f"{name}_SECONDS"):
                monkeypatch.setattr(module, f"{name}_SECONDS", value)


async def protected_vm(parts, **more):
    vm = await create(parts, "db", **FAILS_OVER, **more)
    await write(parts, "write -P 1 0 1M")
    await until(lambda: not parts.fence.exposed(vm), "its fail-over")
    return vm


async def next_host(vm, others):
    def running():
        hosts = [one for one in others if vm.id in one.inventory.vms and not one.tasks.busy(vm.id)]
        return [one for one in hosts if state(one, "db")["state"] == "running"]

    await until(running, "a start on another node")
    [found] = running()
    return found


def node_events(parts):
    return [event.data for event in parts.events.since(0, "node", None)]


def mount_that_can_hang(tmp_path):
    """Return a node's settings, a function that replaces its mount, and the directory that hangs."""
    mount, hung = tmp_path / "mount", tmp_path / "hung"
    mount.symlink_to(tmp_path / "team")
    hung.mkdir()
    os.mkfifo(hung / IDENTITY_FILE)  # Opening it blocks, as on a hard mount.

    def remount(target):
        (tmp_path / "next").symlink_to(target)
        (tmp_path / "next").rename(mount)

    return {"pools": {"team": str(mount)}}, remount, hung


async def endless_snapshot(parts, monkeypatch):
    """The VM's record names the new overlay, while QEMU still writes to the file below."""
    is_switching = trio.Event()

    async def switch_for_ever(*arguments):
        is_switching.set()
        await trio.sleep_forever()

    monkeypatch.setattr(overlays, "switch_overlays", switch_for_ever)
    task = await parts.snapshots.create(TakeSnapshot(vm="db", name="s", memory=False), "test")
    await until(is_switching.is_set, "the snapshot")
    return task


async def test_a_snapshot_that_hangs_with_the_mount_is_cancelled_and_no_late_write_gets_below_it(
    new_data_directory, tmp_path, monkeypatch
):
    own_mount, remount, hung = mount_that_can_hang(tmp_path)
    async with cluster_of("ab", new_data_directory, tmp_path, failover=True, a=own_mount) as nodes:
        a, b = (one.parts for one in nodes)
        vm = await protected_vm(a, pool="team")
        with disk_path(a, vm.disks[0]).open("r+b", buffering=0) as queued:
            task = await endless_snapshot(a, monkeypatch)
            remount(hung)
            try:
                assert (await failure(a, task))["why"].startswith("a has lost pool team")
                await next_host(vm, [b])
            finally:
                remount(tmp_path / "team")
                os.close(os.open(hung / IDENTITY_FILE, os.O_RDWR))
            assert os.fstat(queued.fileno()).st_nlink == 0
        await until(lambda: not a.tasks.unfinished(), "the rollback")
        assert await mebibytes(b) == [1, 0]


async def test_a_vm_restarts_elsewhere_when_its_mount_hangs_and_late_writes_miss_it(
    new_data_directory, tmp_path
):
    own_mount, remount, hung = mount_that_can_hang(tmp_path)
    async with cluster_of("abc", new_data_directory, tmp_path, failover=True, a=own_mount) as nodes:
        a, b, c = (one.parts for one in nodes)
        vm = await protected_vm(a, pool="team", firmware="uefi")
        await create(a, "plain", pool="team")
        await create(a, "local", pool="local")
        await b.admission.cordon.set("maintenance")
        former = a.power.state(vm.id).guest
        with disk_path(a, vm.disks[0]).open("r+b", buffering=0) as queued:
            remount(hung)
            try:
                assert await next_host(vm, (b, c)) is c
                assert former.ended.is_set()
                assert a.outages.lost() == ["a has lost pool team (it does not respond)"]
                assert service.CUT_OFF.values == {("pool", "pool team"): 1}
                shown = await a.vms.view(id_of(a, "plain"))
                assert shown["state"] == "running"
                assert shown["why"].endswith("the VM stays because it has no fail-over")
                assert state(a, "local")["why"] == ""
                excluded = (await c.scheduler.plan(OfVm(vm=vm.id)))["excluded"]
                whys = {one["node"]: one["why"] for one in excluded}
                assert whys["a"] == "the host has lost pool team (it does not respond)"
            finally:
                remount(tmp_path / "team")
                os.close(os.open(hung / IDENTITY_FILE, os.O_RDWR))
            await write(c, "write -P 2 1M 1M")
            queued.write(b"\xff" * 4 * MIB)
        assert await mebibytes(c) == [1, 2]
        shown = await c.vms.view(id_of(c, "db"))
        assert (shown["taken_from"], shown["taken_why"]) == (
            "a",
            "a has lost pool team (it does not respond)",
        )
        await until(lambda: {"reconnected": "pool team"} in node_events(a), "the pool's return")
        await until(lambda: vm.id not in a.vm_catalog.pool_records.written_ids(), "the clean-up")
        assert (sorted(one.name for one in a.inventory.vms.values()), a.fence.marked) == (
            ["local", "plain"],
            set(),
        )
        await until(lambda: not (state(a, "plain")["why"] or service.CUT_OFF.values), "no note")


async def test_a_vm_restarts_elsewhere_when_its_host_hears_nothing_from_ceph(
    ceph, new_data_directory, tmp_path
):
    ceph.new_pool()
    async with cluster_of("abc", new_data_directory, tmp_path, failover=True) as nodes:
        a, b, c = (one.parts for one in nodes)
        try:
            await a.ceph.add(AddPool(**ceph.request()))
            await until(lambda: b.rbd_pools.servers and c.rbd_pools.servers, "the pool")
            vm = await protected_vm(a, pool="fast")
            clients = {client for image in ceph.images() for client in ceph.watchers(image)}
            worker, _ = a.rbd_pools.servers["fast"].client._worker
            worker.send_signal(signal.SIGSTOP)
            successor = await next_host(vm, (b, c))
            assert vm.id not in a.inventory.vms
            assert clients
            assert clients <= ceph.blocklist().keys()
            assert await mebibytes(successor) == [1, 0]
        finally:
            for parts in (a, b, c):
                await parts.rbd_pools.close()


@asynccontextmanager
async def hosts_on_a_lan(new_data_directory, tmp_path):
    """The nodes share one kernel, so the first judges br0 by the uplink of the bridge own."""
    for name in ("br0", "own"):
        add_bridge(name, uplink="mtu 1500")
        ip(f"link set {name}-far up")

    async def links_of_the_first():
        links = read_links()
        return {"br0": links["br0"], "own-up": links["own-up"]._replace(master="br0")}

    bridged = {name: {"bridges": ("br0",)} for name in "abc"}
    async with cluster_of("abc", new_data_directory, tmp_path, failover=True, **bridged) as nodes:
        a, b, c = (one.parts for one in nodes)
        a.outages.checks._links = links_of_the_first
        yield a, b, c


@asynccontextmanager
async def vm_on_a_lan(new_data_directory, tmp_path):
    async with hosts_on_a_lan(new_data_directory, tmp_path) as (a, b, c):
        yield await protected_vm(a, pool="team", bridge="br0"), a, (b, c)


async def test_a_host_without_its_uplink_gets_only_the_vms_that_an_operator_insists_on(
    own_network, new_data_directory, tmp_path
):
    """No VM uses the bridge there, and none has fail-over."""
    lost = "the host has lost the uplink of bridge br0 (own-up has no carrier)"
    async with hosts_on_a_lan(new_data_directory, tmp_path) as (a, b, _):
        web = await create(b, "web", pool="team", bridge="br0")
        ip("link set own-far down")
        # At once, before any report can tell.
        with pytest.raises(VmUnavailableError, match=re.escape(lost)):
            await b.migration.migrate(MigrateVm(vm=web.id, to="a"), "test")
        with pytest.raises(VmUnavailableError, match=re.escape(lost)):
            await create(a, "new", bridge="br0")
        await until(a.outages.faults, "the fault in the host's status")
        placement = await b.scheduler.plan(OfVm(vm=web.id))
        assert [(one["node"], one["why"]) for one in placement["excluded"]] == [("a", lost)]

        stopped = await create(a, "new", bridge="br0", start=False)
        await a.admission.admit(stopped, Purpose.START)
        with pytest.raises(VmUnavailableError, match=re.escape(lost)):
            await a.clones.clone(CloneVm(vm=stopped.id, name="copy", start=True), "test")
        data = b"".join([chunk async for chunk in a.exports.send(stopped.id, "test")])
        importing = await a.imports.receive("copy", len(data), "test", parts_of(data), None)
        assert lost in (await ended(a, importing))["warning"]
        insisting = MigrateVm(vm=web.id, to="a", ignore_faults=True)
        await ended(b, await b.migration.migrate(insisting, "test"))
        assert state(a, "web")["state"] == "running"

        # A VM that has the fault already loses nothing, as when the only switch is down.
        ip("link set br0-far down")
        await a.migration.plan(MigrateVm(vm=web.id, to="b"))


async def test_a_vm_stays_while_no_host_has_its_link_and_migrates_once_one_has(
    own_network, new_data_directory, tmp_path, monkeypatch
):
    async with vm_on_a_lan(new_data_directory, tmp_path) as (vm, a, others):
        task = await endless_snapshot(a, monkeypatch)
        for name in ("br0", "own"):
            ip(f"link set {name}-far down")
        await until(lambda: state(a, "db")["why"], "the note")
        assert state(a, "db")["why"] == (
            "a has lost the uplink of bridge br0 (own-up has no carrier); the VM stays because "
            "no other host has shown that the uplink of bridge br0 works there"
        )
        wait = state(a, "db")["failover_wait"]
        assert (wait["kind"], wait["until"]) == ("host_fault", None)
        assert a.tasks.view(task.id)["state"] == "running"
        ip("link set br0-far up")
        assert "has to leave its host" in (await failure(a, task))["what"]
        successor = await next_host(vm, others)
        await until(lambda: vm.id not in a.inventory.vms, "the end of the migration")
        assert state(successor, "db")["taken_from"] is None
        with pytest.raises(VmUnavailableError, match="own-up has no carrier"):
            await successor.migration.migrate(MigrateVm(vm="db", to="a"), "test")
        assert await mebibytes(successor) == [1, 0]


async def test_a_vm_without_its_link_that_cannot_migrate_restarts_on_the_same_files(
    own_network, new_data_directory, tmp_path
):
    async def refuse(request, caller, **options):
        raise VmConflictError("cannot live-migrate db")

    async with vm_on_a_lan(new_data_directory, tmp_path) as (vm, a, others):
        a.migration.migrate = refuse
        with disk_path(a, vm.disks[0]).open("rb") as before:
            ip("link set own-far down")
            successor = await next_host(vm, others)
            assert os.fstat(before.fileno()).st_nlink == 1
        assert (
            "own-up has no carrier"
            in (await successor.vms.view(id_of(successor, "db")))["taken_why"]
        )
        assert await mebibytes(successor) == [1, 0]


@pytest.mark.root("it makes a file immutable")
@pytest.mark.usefixtures("real_firmware")
async def test_a_vm_that_errors_have_paused_leaves_a_host_that_cannot_use_its_pool(
    new_data_directory, tmp_path
):
    own_mount, remount, _ = mount_that_can_hang(tmp_path)
    (tmp_path / "unmounted").mkdir()
    async with cluster_of("ab", new_data_directory, tmp_path, failover=True, a=own_mount) as nodes:
        a, b = (one.parts for one in nodes)
        vm, _ = await writing_vm(a, tmp_path, on_node_loss="restart")
        await until(lambda: not a.fence.exposed(vm), "its fail-over")
        with refusing_writes(a, vm):
            await waits(a, "its disk file cannot be used")
            remount(tmp_path / "unmounted")
            await waits(a, "pool team is unavailable")
        await writes(await next_host(vm, [b]), vm)
