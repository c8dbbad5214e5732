"""Machines are made, found a place for and spread, with real hosts that pass calls on to each other."""

import re
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from novacron.api.forwarded import ForwardedCalls
from novacron.api.rest.router import Router
from novacron.api.websocket.streams import Streams
from novacron.data_directory import DataDirectory
from novacron.errors import RemoteProtocolError
from novacron.ml.component import Ml
from novacron.orchestration.availability.drains.requests import DrainNode, Rebalance
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm, OfVm, WatchTask
from novacron.orchestration.nodes.forwarder import PeerUnansweredError
from novacron.orchestration.nodes.status import HostStatus, PoolSpace
from novacron.orchestration.scheduler.baseline import shared_features
from novacron.orchestration.scheduler.candidates import build_fleet, host_of, need_of
from novacron.placement.processors import AUTO, BASE, LEVELS, expand_model
from novacron.security import Principal, Role
from novacron.vm.errors import VmCapacityError, VmConflictError, VmNotFoundError
from novacron.vm.spec import Disk, Vm
from tests.orchestration.qemu_host import (
    MIB,
    Host,
    bring,
    create,
    create_movable,
    ended,
    state,
    submit,
    until,
)
from tests.orchestration.twins import Switchboard
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

ANN = Principal("token", "ann", Role.OPERATOR)


class Audit:
    async def append(self, **record):
        """What is on record is tested with the API."""


@pytest.fixture
async def pair(new_data_directory):
    """Two hosts that run, a and b."""
    board = Switchboard()
    hosts = []
    for name in "ab":
        host = Host(new_data_directory().root)
        host.peers = board.node(name)
        hosts.append(host)
    async with hosts[0].running() as a, hosts[1].running() as b:
        for host, parts in zip(hosts, (a, b), strict=True):
            services = SimpleNamespace(orchestration=parts.node["orchestration"])
            ForwardedCalls(Router(services).operations, Streams(services), Audit(), host.peers)
        yield a, b
    for host in hosts:
        host.end()


async def made(parts, name, **more):
    """Make a machine that does nothing, from the host *parts*, and wait for it."""
    wanted = CreateVm(**{"name": name, "memory_bytes": 64 * MIB, "disk_bytes": MIB, **more})
    forwarder = parts.forwarder
    task = (await parts.vm_creation.create(wanted, "ann", ANN, here=False))["task"]
    watch = WatchTask(task=task["id"], wait=20)
    owner = await forwarder.find_owner(watch, ANN)
    if owner is None:
        return await ended(parts, SimpleNamespace(id=task["id"]))
    with trio.fail_after(DEADLINE):
        while task["state"] not in ("done", "failed"):
            task = await forwarder.forward(owner, "task.read", watch, ANN, extra_seconds=20)
    assert task["state"] == "done", task["error"]
    return task["result"]


def names(parts):
    return [vm["name"] for vm in parts.vms.list()]


@pytest.fixture
def disk(tmp_path):
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", tmp_path / "disk", "4M"], check=True)
    return tmp_path / "disk"


async def test_a_machine_and_its_image_go_where_there_is_room(pair, disk):
    a, b = pair
    await bring(a, "debian-12", disk, "disk")
    await a.admission.cordon.set("new disks")
    result = await made(a, "db", image="debian-12", disk_bytes=None)
    assert result["vm"]["name"] == "db"
    assert (names(a), names(b)) == ([], ["db"])
    assert state(b, "db")["image"] == "debian-12"
    assert [image.sha256 for image in b.inventory.images.values()] == [
        image.sha256 for image in a.inventory.images.values()
    ]
    # The second one finds it there.
    await made(a, "db-2", image="debian-12", disk_bytes=None, start=False)
    assert [task["kind"] for task in b.tasks.list()].count("vm.fetch") == 1


@pytest.mark.parametrize("node", ["a", "b"])
async def test_each_node_resolves_a_request_once(pair, monkeypatch, node):
    a, b = pair
    await {"a": b, "b": a}[node].admission.cordon.set("")
    await a.neighbours.query_changes()
    # The last choice is asked at once. A node whose report changes when asked is ranked again.
    await made(a, "first", start=False)
    checks = []
    for parts in pair:
        reservations = parts.context.hooks.nic_claims.loaded
        checks.append(AsyncMock(wraps=reservations.check_request))
        monkeypatch.setattr(reservations, "check_request", checks[-1])
    assert (await made(a, "db", start=False))["vm"]["name"] in names({"a": a, "b": b}[node])
    assert [check.await_count for check in checks] == [1, node == "b"]


async def test_machines_keep_together_and_apart(pair):
    a, b = pair
    await create(b, "web")
    await made(a, "db", near=("WEB",))
    await made(a, "web-2", away_from=("web",))
    assert (names(a), names(b)) == (["web-2"], ["db", "web"])
    assert state(a, "web-2")["away_from"] == ["web"]
    placement = await b.scheduler.plan(OfVm(vm="web"))
    assert (placement["node"], placement["decided_by"]) == ("b", "room")
    [unfit] = placement["excluded"]
    assert unfit["why"] == "web-2 on this node has an anti-affinity rule against web"
    with pytest.raises(VmConflictError, match=r"anti-affinity .*web"):
        await submit(b, CreateVm(name="x", disk_bytes=MIB, away_from=("web",)))


async def test_a_vm_joins_the_one_that_it_starts_after_and_is_refused_elsewhere(pair):
    a, b = pair
    await create(b, "db", start=False)
    await made(a, "app", after=("db",), start=False)
    assert (names(a), names(b)) == ([], ["app", "db"])
    request = CreateVm(name="web", disk_bytes=MIB, after=("db",), start=False)
    with pytest.raises(VmNotFoundError, match="db is not on the node of web"):
        await a.vm_creation.create(request, "ann", ANN, here=True)
    await create(a, "web", start=False)
    with pytest.raises(VmNotFoundError, match="db is not on the node of web"):
        await a.scheduler.edit(EditVm(vm="web", after=("db",)))


async def test_a_host_can_be_emptied_although_machines_are_to_be_apart(pair):
    a, b = pair
    await create(a, "web", start=False)
    await create(b, "db", start=False, away_from=("web",))
    [move] = (await a.drains.plan(DrainNode()))[0]["moves"]
    assert (move["vm"], move["node"]) == ("web", "b")
    assert "violates an anti-affinity rule" in move["why"]


async def test_what_no_host_can_take_is_refused_with_the_reason_of_each(pair):
    a, b = pair
    await create(b, "web", start=False)
    with pytest.raises(VmConflictError, match=r"already exists.* on b[.,]"):
        await made(a, "Web")
    with pytest.raises(VmNotFoundError, match="VM wep"):
        await made(a, "db", near=("wep",))
    with pytest.raises(VmNotFoundError, match="image plan9"):
        await made(a, "db", image="plan9")
    await b.admission.cordon.set("new disks")
    with pytest.raises(VmCapacityError) as caught:
        await made(a, "db", where={"rack": "2"})
    assert re.fullmatch(r"a: label rack .*2; b: .*cordoned: new disks", caught.value.why)


async def test_what_is_bound_to_a_host_stays_there(pair):
    a, _ = pair
    await a.admission.cordon.set("")
    port = {"host_port": 8080, "guest_port": 80}
    plan = await a.vm_creation.placement(CreateVm(name="x", disk_bytes=MIB, publish=(port,)))
    assert "tied to another node" in plan["excluded"][1]["why"]
    everywhere = port | {"host_address": "0.0.0.0"}
    wanted = CreateVm(name="x", disk_bytes=MIB, publish=(everywhere,))
    assert (await a.vm_creation.placement(wanted))["node"] == "b"


async def test_machines_go_where_others_are_expected_to_stay(pair, tmp_path):
    a, b = pair
    await create(a, "job")
    old = await create(b, "db")
    await b.inventory.save(old.model_copy(update={"created_at": old.created_at - 90 * 86400}))
    wanted = CreateVm(name="x", disk_bytes=MIB, memory_bytes=64 * MIB)
    assert (await a.vm_creation.placement(wanted))["node"] == "a"

    a.predictor.ml = Ml(DataDirectory(tmp_path), SimpleNamespace(warn=pytest.fail), None)
    a.predictor.ml.available = True
    plan = await a.vm_creation.placement(wanted)
    assert (plan["node"], plan["decided_by"]) == ("b", "lifetime")
    assert (await a.drains.plan(DrainNode()))[0]["moves"][0]["node"] == "b"

    await ended(b, await b.vms.delete(DeleteVm(vm="db", force=True), "ann"))
    [(_, seconds, deleted)] = await b.predictor.lifetimes()
    assert (round(seconds / 86400), deleted) == (90, True)


async def test_a_host_that_refuses_is_not_the_last_word(pair):
    a, b = pair
    plan = await a.vm_creation.placement(CreateVm(name="x", disk_bytes=MIB))
    assert (plan["node"], plan["decided_by"]) == ("a", "order")
    # Nobody knows that before it is asked.
    a.admission.capacity.cpu_limit = 0
    await made(a, "x")
    assert (names(a), names(b)) == ([], ["x"])


async def test_no_second_host_is_asked_after_an_incident_on_the_first(pair, monkeypatch):
    a, b = pair
    plan = await a.vm_creation.placement(CreateVm(name="x", disk_bytes=MIB))
    assert plan["node"] == "a"
    incident = AsyncMock(side_effect=RemoteProtocolError("an unexpected error"))
    monkeypatch.setattr(a.vm_creation, "_create_here", incident)
    with pytest.raises(RemoteProtocolError):
        await made(a, "x")
    assert names(b) == []


async def test_machines_are_spread_and_each_move_has_its_cost_and_gain(pair, monkeypatch):
    a, b = pair
    for name in ("one", "two"):
        await create(b, name)
    plan, destinations = await a.rebalancer.plan(Rebalance(even=True), ANN)
    [move] = plan["moves"]
    assert destinations == {vm_named(b.inventory, move["vm"]).id: a.neighbours.own}
    assert await a.rebalancer.unchecked_destinations(Rebalance(even=True)) == destinations
    assert (move["from_node"], move["to_node"], move["live"]) == ("b", "a", True)
    assert move["gain"] == pytest.approx(1 / b.admission.capacity.cpus, abs=0.01)
    assert move["bytes"] > 0
    assert names(a) == []
    ask, asked, unanswered = a.forwarder.forward, [], {"vm.migrate", "task.read"}

    async def loses_one_of_each(node, operation, *arguments, **options):
        asked.append(operation)
        if operation in unanswered:
            unanswered.remove(operation)
            raise PeerUnansweredError("b did not answer")
        return await ask(node, operation, *arguments, **options)

    monkeypatch.setattr(a.forwarder, "forward", loses_one_of_each)
    monkeypatch.setattr("novacron.orchestration.nodes.restarts.RETRY_SECONDS", 0.0)
    # A migration that may be under way ends the task; a read is repeated.
    task = await a.rebalancer.enqueue_rebalance(Rebalance(even=True), "ann", ANN)
    assert (await a.tasks.wait_ended(task.id)).error["code"] == "vm.unresponsive"
    assert asked.count("vm.migrate") == 1
    task = await a.rebalancer.enqueue_rebalance(Rebalance(even=True), "ann", ANN)
    result = await ended(a, task)
    assert (asked.count("vm.migrate"), result["failed"]) == (2, [])
    assert [one["vm"] for one in result["moves"]] == [move["vm"]]
    assert len(names(a)) == len(names(b)) == 1
    plan, _ = await a.rebalancer.plan(Rebalance(), ANN)
    assert (plan["moves"], plan["refused"], plan["overloaded"]) == ([], [], [])


async def test_a_host_alone_asks_nobody_and_decides_nothing(host, monkeypatch):
    async with host.running() as parts:
        monkeypatch.setattr("novacron.orchestration.scheduler.service.build_fleet", None)
        await made(parts, "web")
        await made(parts, "db", near=("web",), start=False)
        assert names(parts) == ["db", "web"]
        with pytest.raises(VmNotFoundError, match="wep"):
            await made(parts, "x", away_from=("wep",))
        await ended(parts, await parts.vms.delete(DeleteVm(vm="db"), "ann"))


@pytest.mark.slow
async def test_a_host_that_stays_too_full_parts_with_a_machine(pair, monkeypatch):
    a, b = pair
    await create_movable(a, "one")
    await create_movable(a, "two")
    monkeypatch.setattr(a.balancer._fill_limit, "_fill_to", 0.0)
    monkeypatch.setattr(a.balancer._fill_limit, "_after_seconds", 0.4)
    a.balancer.controller.enqueue_all()
    await until(lambda: len(names(b)) == 1 == len(names(a)), "a move")
    await trio.sleep(0.8)
    assert len(names(a)) == 1
    assert [task["caller"] for task in a.tasks.list() if task["kind"] == "vm.migrate"] == ["node"]


@pytest.mark.slow
async def test_a_host_that_is_too_full_does_not_part_a_start_order(pair, monkeypatch):
    a, _ = pair
    await create_movable(a, "db")
    web = await create_movable(a, "web")
    policy = a.balancer._fill_limit
    monkeypatch.setattr(policy, "_fill_to", 0.0)
    assert (await policy._plan())[0] is not None
    await a.inventory.update(web.id, after=("db",))
    why = "has a start order with another VM of its node"
    assert await policy._plan() == (None, {"db": f"db {why}", "web": f"web {why}"})


@pytest.mark.slow
async def test_a_host_with_room_asks_no_other_until_it_breaks_a_rule(host, monkeypatch):
    async with host.running() as parts:
        await create(parts, "one")
        await create(parts, "two", start=False)
        read = AsyncMock(wraps=parts.balancer._fill_limit._reader.read)
        monkeypatch.setattr(parts.balancer._fill_limit._reader, "read", read)
        await parts.balancer._fill_limit._migrate_if_too_full()
        read.assert_not_awaited()
        await parts.inventory.update(vm_named(parts.inventory, "two").id, away_from=("one",))
        await parts.balancer._fill_limit._migrate_if_too_full()
        read.assert_awaited_once()


def test_numpy_is_imported_when_something_is_placed():
    modules = "novacron.orchestration.availability.drains.wiring, novacron.orchestration.availability.failover.wiring"
    looked = f"import sys, {modules}; sys.exit('numpy' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", looked]).returncode == 0


async def test_a_machine_for_a_named_node_sees_the_common_processor_too(pair, monkeypatch):
    a, _ = pair
    for parts, level in zip(pair, LEVELS, strict=True):
        status = (await parts.own_host.status())._replace(accelerator="kvm", cpu_features=level)
        monkeypatch.setattr(parts.own_host, "status", AsyncMock(return_value=status))
    wanted = CreateVm(name="db", disk_bytes=MIB, start=False)
    await a.tasks.wait_ended(
        (await a.vm_creation.create(wanted, "ann", ANN, here=True))["task"]["id"]
    )
    assert vm_named(a.inventory, "db").cpu_model == expand_model(AUTO, [set(LEVELS[1])])


def test_new_machines_see_a_processor_that_all_hosts_have():
    new = HostStatus("a", "a", "0.2.0", accelerator="kvm", cpu_features=LEVELS[0])
    old = new._replace(cpu_features=LEVELS[1])
    assert expand_model(AUTO, [shared_features([new, old])]) == expand_model(AUTO, [set(LEVELS[1])])
    for unsure in (None, new._replace(accelerator="tcg"), new._replace(accelerator="")):
        assert expand_model(AUTO, [shared_features([new, unsure])]) == BASE


@pytest.mark.parametrize(("shared", "best"), [(False, "b"), (True, "a")])
async def test_a_machine_stays_with_its_disks_unless_others_have_them_as_well(shared, best):
    pools = [PoolSpace("team", shared, 2**40, 2**40)]
    room = {"memory_limit_bytes": 2**34, "cpus": 8, "cpus_limit": 8, "pools": pools}
    a, b = (HostStatus(name, name, "0.2.0", **room) for name in "ab")
    disk = Disk(name="root", pool="team", file="root", size_bytes=2**30, slot=10)
    machine = Vm(name="db", memory_bytes=2**30, disks=(disk,))
    hosts = await build_fleet([host_of(a, ()), host_of(b, ())], 1.0)
    decision = hosts.decide(need_of(machine, b, runs=False))
    assert (decision.best_host.name, decision.decided_by) == (
        best,
        "order" if shared else "fetching",
    )
