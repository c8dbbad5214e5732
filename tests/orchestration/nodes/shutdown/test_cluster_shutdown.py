"""``cluster shutdown`` on two nodes with real QEMUs, whose power button the tests answer."""

from __future__ import annotations

import contextlib

import pytest

from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.host.shutdown_hold import HOLD_REASON
from novacron.orchestration.nodes.shutdown import coordinator, local
from novacron.orchestration.nodes.shutdown.requests import ShutDownCluster
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.qemu.guest import Guest
from tests.orchestration.qemu_host import create, ended, failure, state, until


class Guests:
    """Shuts a guest down at its power button, unless its name is in ``deaf``."""

    def __init__(self):
        self.pressed = []
        self.deaf = set()

    async def press(self, guest):
        self.pressed.append(guest.name)
        if guest.name not in self.deaf:
            await guest.execute("quit")


@pytest.fixture
def guests(monkeypatch):
    found = Guests()
    monkeypatch.setattr(Guest, "request_shutdown", lambda guest: found.press(guest))
    monkeypatch.setattr(coordinator, "POLL_SECONDS", 0.02)
    monkeypatch.setattr(local, "ANSWER_SECONDS", 0)
    return found


@contextlib.asynccontextmanager
async def cluster(hosts):
    async with hosts[1].running() as b, hosts[0].running() as a:
        hosts[0].peers.round_trips = lambda: {"b": 0.001} if b.node.exit_code is None else {}
        hosts[1].peers.round_trips = lambda: {"a": 0.001} if a.node.exit_code is None else {}
        yield a, b


async def create_web_after_db(a, b):
    await create(a, "db", restart="always")
    web = await create(b, "web", restart="no")
    await b.inventory.update(web.id, after=("db",))


async def shut_down(parts, **options):
    return await parts.coordinator.submit(ShutDownCluster(**options), "test")


def results(result):
    return {vm["name"]: vm["result"] for vm in result["vms"]}


def running(*nodes):
    return [vm.name for parts in nodes for vm in parts.power.running()]


async def test_guests_go_down_in_order_across_nodes_and_return_with_their_nodes(hosts, guests):
    async with cluster(hosts) as (a, b):
        await create_web_after_db(a, b)
        await create(b, "off", start=False)
        plan = await a.coordinator.plan()
        assert [(vm["step"], vm["name"]) for vm in plan["vms"]] == [(1, "web"), (2, "db")]
        assert guests.pressed == []
        result = await ended(a, await shut_down(a))
        assert results(result) == {"db": "shut_down", "web": "shut_down"}
        assert list(dict.fromkeys(guests.pressed)) == ["web", "db"]
        assert (result["nodes"], result["failed"], b.node.exit_code) == (["b", "a"], [], 0)
        assert await a.node.wait_stopped() == 0
    async with cluster(hosts) as (a, b):
        await until(lambda: (running(a), running(b)) == (["db"], ["web"]), "their start")


async def test_a_guest_that_stays_up_keeps_all_that_it_needs_until_it_is_forced(hosts, guests):
    guests.deaf.add("web")
    async with cluster(hosts) as (a, b):
        await create_web_after_db(a, b)
        result = await ended(a, await shut_down(a, timeout=0.2))
        assert results(result) == {"db": "still_running", "web": "still_running"}
        assert (result["nodes"], len(result["failed"]), running(a, b)) == ([], 2, ["db", "web"])
        guests.deaf.add("db")
        result = await ended(b, await shut_down(b, timeout=0.2, force=True))
        assert results(result) == {"db": "powered_off", "web": "powered_off"}
        assert running(a, b) == []


@pytest.mark.parametrize("way_back", ["another node", "task cancel", "lost contact"])
async def test_an_interrupted_shutdown_has_a_way_back(hosts, guests, monkeypatch, way_back):
    guests.deaf.add("db")
    async with cluster(hosts) as (a, b):
        await create_web_after_db(a, b)
        task = await shut_down(a, timeout=3600, force=True)
        await until(lambda: "db" in guests.pressed, "the turn of db")
        assert (state(b, "web")["why"], running(b)) == (HOLD_REASON, [])
        refused = await failure(b, await b.commands.start(OfVm(vm="web"), "test"))
        assert refused["code"] == VmConflictError.code
        with pytest.raises(VmConflictError):
            await shut_down(b)
        if way_back == "lost contact":
            monkeypatch.setattr(coordinator, "SILENCE_SECONDS", 0)
            hosts[0].peers.board.broken = True
            assert (await failure(a, task))["code"] == VmUnavailableError.code
            hosts[0].peers.board.mend()
        if way_back == "task cancel":
            await a.tasks.cancel(task.id)
        else:
            assert await b.coordinator.cancel() == {"nodes": ["a", "b"], "unreachable": []}
        # The guest follows the power button only now.
        [before] = a.power.all_guests()
        await before.terminate()
        await before.settled.wait()
        await until(lambda: running(a, b) == ["db", "web"], "their start")
        assert (a.node.exit_code, b.node.exit_code) == (None, None)


@pytest.mark.parametrize("fault", ["silent", "older"])
async def test_a_node_that_cannot_take_part_is_left_out_only_on_request(hosts, guests, fault):
    async with cluster(hosts) as (a, b):
        if fault == "silent":
            hosts[0].peers.board.broken = True
        else:
            del hosts[1].peers.methods["shutdown.read"]
        with pytest.raises(VmUnavailableError):
            await shut_down(a)
        assert not a.power.hold.is_active
        result = await ended(a, await shut_down(a, skip_unreachable=True))
        assert (result["nodes"], [one["node"] for one in result["unreachable"]]) == (["a"], ["b"])
        assert (await a.node.wait_stopped(), b.node.exit_code) == (0, None)
