"""A VM that another node takes over starts after the VMs in its ``after``, wherever those run."""

from __future__ import annotations

import os
from functools import partial

import pytest
import trio

from novacron.orchestration.availability.failover.requests import RecoverVm
from novacron.orchestration.fence import start_order
from novacron.orchestration.frame.requests import OfVm, StopVm
from novacron.vm.spec import Vm
from novacron.vm.storage.pool_identity import IDENTITY_FILE
from tests.orchestration.availability.outages.test_relocation import (  # noqa: F401
    _shorter_waits,
    mount_that_can_hang,
)
from tests.orchestration.qemu_host import MIB, create, do, ended, state, until
from tests.orchestration.sharing import cluster_of
from tests.vm_names import has_vm, id_of

PROTECTED = {"pool": "team", "on_node_loss": "restart"}
CHECKED = {"ready": "tcp:5432"}


@pytest.fixture
def cluster(new_data_directory, tmp_path):
    return partial(cluster_of, new_data_directory=new_data_directory, tmp_path=tmp_path)


@pytest.fixture
def ports(monkeypatch):
    """The names of the VMs whose port is open, and of those that were asked, once for each time."""
    is_open, asked = set(), []

    async def is_guest_ready(vm, guest, power):
        asked.append(vm.name)
        return vm.name in is_open

    monkeypatch.setattr(start_order, "is_guest_ready", is_guest_ready)
    return is_open, asked


def runs(node, name):
    return has_vm(node.parts, name) and state(node.parts, name)["state"] == "running"


def waits_for(node, name):
    why = state(node.parts, name)["why"] if has_vm(node.parts, name) else ""
    return why.removeprefix("waiting for ").removesuffix(" to be ready") if "ready" in why else ""


async def until_refused_again(asked, name):
    """A VM that did not wait would have started by the third question."""
    count = asked.count(name)
    await until(lambda: asked.count(name) >= count + 3, f"questions to {name}")


async def publish(node, *others):
    for vm in list(node.parts.inventory.vms.values()):
        await until(lambda vm=vm: not node.parts.fence.exposed(vm), "its fail-over")
        await node.parts.fence.share(vm)
        for other in others:
            await other.is_indexed(vm, lambda record, vm=vm: record.spec["wanted"] == vm.wanted)


def only_on(node, *names):
    """Keep *node* from taking over any other VM."""
    check = node.parts.takeovers.check_vms

    async def check_some(described):
        view = node.catalog.view()
        return await check(described) | {id: "no" for id in described if view[id].name not in names}

    node.parts.takeovers.check_vms = check_some


@pytest.mark.slow
async def test_a_fail_over_keeps_the_order_across_nodes(cluster, ports):
    is_open, asked = ports
    async with cluster("abc", failover=True) as (a, b, c):
        await create(a.parts, "db", **PROTECTED, **CHECKED)
        await create(a.parts, "plain", pool="team", **CHECKED)
        await create(a.parts, "off", start=False, **PROTECTED)
        for name in ("shop", "urgent", "unwanted"):
            await create(a.parts, name, after=["db"], **PROTECTED)
        await create(a.parts, "proxy", after=["shop"], **PROTECTED)
        await create(a.parts, "free", after=["plain", "off"], **PROTECTED)
        await publish(a, b, c)
        only_on(b, "db", "proxy", "off")
        only_on(c, "shop", "urgent", "unwanted", "free")
        await a.stop()

        # Nothing waits for a VM that no node is going to start.
        await until(lambda: runs(b, "db") and runs(c, "free"), "the first starts")
        await until(lambda: waits_for(b, "proxy"), "the wait on b")
        await until(lambda: all(waits_for(c, name) for name in ("shop", "urgent", "unwanted")))
        await until_refused_again(asked, "db")
        assert (waits_for(c, "shop"), waits_for(b, "proxy")) == ("db", "shop")
        assert state(c.parts, "shop")["failover_wait"]["kind"] == "start_order"

        # The wait ends during an operator's launch, and must not take that for a failed start.
        launch = c.parts.power._start_qemu

        async def launch_slowly(*arguments, **options):
            await until(lambda: not waits_for(c, "urgent"), "the end of the wait")
            await trio.sleep(start_order.POLL_SECONDS)
            return await launch(*arguments, **options)

        c.parts.power._start_qemu = launch_slowly
        await do(c.parts, c.parts.commands.start, OfVm(vm="urgent"))
        await do(c.parts, c.parts.commands.stop, StopVm(vm="unwanted", force=True))
        await until(lambda: c.parts.hosted.awaiting_start == {id_of(c.parts, "shop")}, "two ends")
        is_open.add("db")
        await until(lambda: runs(c, "shop") and runs(b, "proxy"), "the other starts")
        assert (runs(c, "urgent"), runs(c, "unwanted")) == (True, False)
        assert "failover_wait" not in state(c.parts, "shop")


@pytest.mark.slow
async def test_a_vm_that_leaves_a_lost_pool_keeps_the_order(cluster, ports, tmp_path):
    is_open, asked = ports
    own_mount, remount, hung = mount_that_can_hang(tmp_path)
    async with cluster("ab", failover=True, a=own_mount) as (a, b):
        await create(a.parts, "db", **PROTECTED, **CHECKED)
        await create(a.parts, "shop", after=["db"], **PROTECTED)
        await publish(a, b)
        remount(hung)
        try:
            await until(lambda: runs(b, "db") and waits_for(b, "shop") == "db", "the restart")
            await until_refused_again(asked, "db")
            assert not runs(b, "shop")
            is_open.add("db")
            await until(lambda: runs(b, "shop"), "its turn")
        finally:
            remount(tmp_path / "team")
            os.close(os.open(hung / IDENTITY_FILE, os.O_RDWR))


async def recover(node, name):
    id = await node.failover.stranded.resolve_id(name)
    return await node.failover.recovery.submit(id, RecoverVm(name=name, node_is_off=True), "test")


@pytest.mark.slow
async def test_a_recovery_keeps_the_order_and_names_what_it_could_not_wait_for(cluster, ports):
    is_open, asked = ports
    async with cluster("abc") as (a, b, c):
        await create(a.parts, "db", pool="team", **CHECKED)
        for name in ("early", "shop", "mixed", "impatient"):
            vm = await create(a.parts, name, pool="team", after=["db"])
            await c.is_indexed(vm, lambda record: record.spec["wanted"] == "running")
        await a.stop()
        assert "before db" in (await ended(c.parts, await recover(c, "early")))["warning"]
        await ended(b.parts, await recover(b, "db"))
        await c.is_indexed(b.parts.inventory.vms_named("db")[0], lambda record: record.node == "b")

        # Release 290191266 tells only that the VM runs.
        serve = b.host.peers.methods.pop("vm.readiness")
        assert "warning" not in await ended(c.parts, await recover(c, "mixed"))
        b.host.peers.methods["vm.readiness"] = serve

        task = await recover(c, "shop")
        await until_refused_again(asked, "db")
        assert waits_for(c, "shop") == "db"
        c.parts.start_order._timeout_seconds = 1.0
        assert "before db" in (await ended(c.parts, await recover(c, "impatient")))["warning"]
        assert (runs(c, "impatient"), runs(c, "shop")) == (True, False)
        is_open.add("db")
        assert "warning" not in await ended(c.parts, task)
        assert runs(c, "shop")


@pytest.mark.slow
async def test_a_start_or_stop_ends_the_wait_of_a_recovery(cluster, ports):
    async with cluster("ab") as (a, b):
        await create(a.parts, "db", pool="team", **CHECKED)
        for name in ("urgent", "unwanted"):
            vm = await create(a.parts, name, pool="team", after=["db"])
            await b.is_indexed(vm, lambda record: record.spec["wanted"] == "running")
        await a.stop()
        await ended(b.parts, await recover(b, "db"))
        b.parts.start_order._timeout_seconds = 3600.0
        launch, launched = b.parts.power._start_qemu, []

        async def note_launch(vm, *arguments, **options):
            launched.append(vm.name)
            return await launch(vm, *arguments, **options)

        b.parts.power._start_qemu = note_launch
        for name, command, request in (
            ("unwanted", b.parts.commands.stop, StopVm(vm="unwanted", force=True)),
            ("urgent", b.parts.commands.start, OfVm(vm="urgent")),
        ):
            task = await recover(b, name)
            await until(lambda name=name: waits_for(b, name), "the wait")
            given = await command(request, "test")
            await until(lambda name=name: not waits_for(b, name), "the end of the wait")
            assert "warning" not in await ended(b.parts, task)
            await ended(b.parts, given)
        assert launched == ["urgent"]
        assert runs(b, "urgent")


@pytest.mark.slow
async def test_the_vms_of_a_removed_node_are_recovered_in_order(cluster):
    async with cluster("ab", failover=True) as (a, b):
        names = ["first", "second", "third", "fourth"]
        for number, name in enumerate(names):
            await create(a.parts, name, after=names[:number][-1:], **PROTECTED)
        await publish(a, b)
        a.parts.hosted.is_busy = lambda id: True
        for vm in list(a.parts.inventory.vms.values()):
            await a.parts.fence.engine.release_vm(vm.id, vm.name)
        await a.stop()
        a.cluster.removed["a"] = None
        b.failover.recovery.node_removed("a")
        await until(lambda: all(runs(b, name) for name in names), "the recoveries")
        assert [guest.name for guest in b.parts.power.all_guests()] == names


def test_ranks_follow_the_longest_chain_and_end_in_a_cycle():
    after = {"c": ("a", "B"), "b": ("a", "elsewhere"), "a": (), "x": ("y",), "y": ("x",)}
    vms = [Vm(name=name, memory_bytes=MIB, after=names) for name, names in after.items()]
    ranks = start_order.start_ranks(vms)
    assert [ranks[vm.id] for vm in vms[:3]] == [2, 1, 0]
    assert len(ranks) == len(vms)
