"""Whom a command asks in a large cluster: two real hosts, among nodes that only report."""

from collections import Counter
from types import SimpleNamespace

import pytest

from novacron.api.forwarded import ForwardedCalls
from novacron.api.rest.router import Router
from novacron.api.websocket.streams import Streams
from novacron.orchestration.nodes.calls import HostReport
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.peers import Node
from novacron.orchestration.requests import OfVm
from novacron.vm.errors import VmCapacityError, VmConflictError
from tests.orchestration.catalog.test_names import cluster, put, recorded  # noqa: F401
from tests.orchestration.scheduler.test_scheduler import ANN, Audit, made, names


def add_cordoned_nodes(board, status, numbers):
    for name in map("idle-{}".format, numbers):

        async def report(query, name=name):
            host = status._replace(id=name, name=name, cordoned=True)
            return HostReport(host=host.to_wire(), number=1, vms=[])

        Neighbours(Node(name, name), board.node(name), report)


@pytest.mark.slow
async def test_commands_ask_as_many_nodes_among_30_as_among_8(cluster, monkeypatch):  # noqa: F811
    # A background poll would count as the queries of whichever command runs then.
    monkeypatch.setattr("novacron.orchestration.nodes.neighbours.POLL_INTERVAL_SECONDS", 3600.0)
    async with cluster.node("a") as a, cluster.node("b") as b:
        for name, parts in zip("ab", (a, b), strict=True):
            services = SimpleNamespace(orchestration=parts.node["orchestration"])
            peers = cluster.hosts[name].peers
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
        for numbers in (range(6), range(6, 28)):
            add_cordoned_nodes(cluster.board, await b.own.status(), numbers)
            for parts in (a, b):
                await parts.neighbours.query_all()
            name = f"vm-{len(numbers)}"
            assert await queries_of(made(a, name, start=False)) == 1
            await recorded(a, **(taken := taken | {name: "b"}))
            assert await queries_of(locate(name)) == 1
        assert await queries_of(made(a, "near", start=False, near=("VM-6",))) == 1
        with pytest.raises(VmConflictError):
            await made(a, "VM-6", start=False)

        # What the last reports say is checked, and nothing is refused before all were asked.
        await b.admission.cordon.set("")
        with pytest.raises(VmCapacityError):
            await made(a, "nowhere", start=False)
        await b.admission.cordon.lift()
        await made(a, "late", start=False)
        assert "late" in names(b)
        await locate((await put(b, "unreported")).id)
