"""Whom a command asks, and what it decides when the hosts' reports are outdated."""

from collections import Counter
from types import SimpleNamespace

import pytest
import trio

from novacron.api.forwarded import ForwardedCalls
from novacron.api.rest.router import Router
from novacron.api.websocket.streams import Streams
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.nodes.calls import HostReport
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.security import Role
from novacron.vm.errors import VmCapacityError, VmConflictError
from tests.orchestration.nodes.vm_catalog.test_names import cluster, put, recorded  # noqa: F401
from tests.orchestration.scheduler.test_scheduler import ANN, Audit, made, names, pair  # noqa: F401


def add_cordoned_nodes(board, status, numbers):
    for name in map("idle-{}".format, numbers):

        async def report(query, name=name):
            host = status._replace(id=name, name=name, cordoned=True)
            return HostReport(host=host.to_wire(), number=1, vms=[])

        Neighbours(Node(name, name), board.node(name), report)


async def hear_reports(parts, **outdated):
    """As by gossip, after which no more arrives."""
    for one in await parts.neighbours.query_all():
        host = one.host._replace(**outdated).to_wire()
        report = HostReport(host=host, number=one.number, vms=list(one.vms))
        parts.neighbours.receive_report(one.node.id, report)


@pytest.fixture(autouse=True)
def no_polls(monkeypatch):
    """A background poll would bring news, and count as the queries of a command."""
    monkeypatch.setattr("novacron.orchestration.nodes.neighbours.POLL_INTERVAL_SECONDS", 3600.0)


@pytest.fixture
async def hosts(pair):  # noqa: F811
    """Both have room for a VM, and the order of their names prefers the one that is not the caller."""
    best, caller = pair
    await best.hypervisor.probe_host()
    return caller, best


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outdated", "is_asked"),
    [
        ({"cordoned": True}, False),
        ({"cordoned": True, "until": 1.0}, True),
        ({"cordoned": True, "reserves_names": False}, True),
        ({"cordoned": True, "accelerator": "", "kvm_features": ()}, True),
        ({"pools": ()}, True),
    ],
)
async def test_a_report_excludes_the_best_host_only_if_it_is_beyond_doubt(
    hosts, outdated, is_asked
):
    caller, best = hosts
    await hear_reports(caller, **outdated)
    await made(caller, "web")
    assert names(best if is_asked else caller) == ["web"]


@pytest.mark.slow
async def test_placement_sees_the_effect_of_a_forwarded_call(hosts):
    caller, best = hosts
    await best.admission.cordon.set("")
    await hear_reports(caller)
    await caller.forwarder.forward(
        best.context.own, "node.uncordon", Empty(), ANN._replace(role=Role.ADMIN)
    )
    await made(caller, "web")
    assert names(best) == ["web"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("meanwhile", "queries"), [("", 1), ("query", 2), ("call", 2), ("cancel", 2)]
)
async def test_a_called_node_is_asked_until_a_later_query_has_ended(hosts, meanwhile, queries):
    caller, best = hosts
    await hear_reports(caller)
    neighbours, asked = caller.neighbours, []
    query_node = neighbours._query_node

    async def disturb_first_query(id, question):
        asked.append(id)
        match meanwhile, len(asked):
            case "query", 1:
                await neighbours.query_changes(())
            case "call", 1:
                neighbours.note_call(id)
            case "cancel", 1:
                first.cancel()
        return await query_node(id, question)

    neighbours._query_node = disturb_first_query
    neighbours.note_call(best.context.own.id)
    with trio.CancelScope() as first:
        await neighbours.query_changes(())
    await neighbours.query_changes(())
    assert len(asked) == queries


@pytest.mark.slow
async def test_a_host_that_has_lost_its_session_gets_no_rank_by_its_report(hosts):
    caller, best = hosts
    await hear_reports(caller)
    best.context.peers.methods.clear()
    assert [one.state for one in await caller.neighbours.survivors(())] == ["answers"]
    caller.context.peers.round_trips = dict
    assert [one.state for one in await caller.neighbours.survivors(())] == ["silent"]


@pytest.mark.slow
async def test_commands_ask_as_many_nodes_among_30_as_among_3(cluster):  # noqa: F811
    async with cluster.node("a") as a, cluster.node("b") as b:
        for name, parts in zip("ab", (a, b), strict=True):
            services = SimpleNamespace(orchestration=parts.node["orchestration"])
            peers = cluster.hosts[name].peers
            del peers.round_trips  # The added nodes have sessions too.
            await parts.hypervisor.probe_host()
            ForwardedCalls(Router(services).operations, Streams(services), Audit(), peers)
        await a.admission.cordon.set("")
        sent = Counter()
        cluster.board.passing = lambda *place: sent.update([place])

        async def queries_of(command):
            sent.clear()
            await command
            return sent["host.read", "request"]

        async def locate(name):
            assert (await a.forwarder.find_owner(OfVm(vm=name), ANN)).name == "b"

        taken = {}
        for numbers in (range(1), range(1, 28)):
            add_cordoned_nodes(cluster.board, await b.own.status(), numbers)
            for parts in (a, b):
                await hear_reports(parts)
            name = f"vm-{len(numbers)}"
            assert await queries_of(made(a, name, start=False)) == 1
            await recorded(a, **(taken := taken | {name: "b"}))
            assert await queries_of(locate(name)) == 1
        assert await queries_of(made(a, "near", start=False, near=("VM-1",))) == 1
        with pytest.raises(VmConflictError):
            await made(a, "VM-1", start=False)

        # What the last reports say is checked, and nothing is refused before all were asked.
        await b.admission.cordon.set("")
        with pytest.raises(VmCapacityError):
            await made(a, "nowhere", start=False)
        await b.admission.cordon.lift()
        await made(a, "late", start=False)
        assert "late" in names(b)
        await locate((await put(b, "unreported")).id)
