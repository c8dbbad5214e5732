"""A member's list does no work for the VMs of other projects: counted in lines of code that run."""

import operator
import sys
from collections import Counter
from functools import reduce

import pytest

from novacron.orchestration.component import Orchestration
from novacron.orchestration.nodes import own as own_host
from novacron.orchestration.nodes import vm_list
from novacron.orchestration.nodes.calls import HOST_READ, HostQuery
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.vm_catalog.records import VMS
from tests.api.nodes import paired
from tests.api.projects.teams import add_project, token
from tests.api.vm_layer import parts
from tests.orchestration.nodes.vm_catalog.test_names import put
from tests.waiting import until

OTHERS_PER_NODE = 60
PATHS = ("/vms", "/cluster/vms", "/cluster/vms?fresh=false")


async def lines_of_lists(client):
    """How often each line runs on both nodes. The least of several runs, without background work."""

    def count(frame, event, argument):
        runs[-1][frame.f_code.co_filename, frame.f_lineno] += 1
        return count

    runs, tracer = [], sys.gettrace()
    sys.settrace(lambda frame, *_: count if "/novacron/" in frame.f_code.co_filename else None)
    try:
        for _ in range(8):
            runs.append(Counter())
            for path in PATHS:
                assert (await client.get(path)).status_code == 200
    finally:
        sys.settrace(tracer)
    # Transport and encoding run for each message, also for those of gossip.
    layers = ("/orchestration/", "/api/", "/tasks/", "/collections/", "/project_names.py")
    least = reduce(operator.and_, runs)
    return Counter({line: n for line, n in least.items() if any(one in line[0] for one in layers)})


@pytest.mark.slow
async def test_no_line_runs_once_for_each_vm_of_another_project(tmp_path, monkeypatch):
    async with paired(tmp_path) as pair:
        await add_project("shop", pair.a, pair.b)
        hosts = [node.real[Orchestration].host for node in (pair.a, pair.b)]
        catalog = pair.a.real[Orchestration].context.cluster.view(VMS)
        own = [await put(host, f"shop_vm-{number}") for number, host in enumerate(hosts)]
        await until(lambda: len(catalog) == 2)
        async with pair.a.client(await token(pair.a, "shop")) as member:

            async def listed():
                found = (await member.get("/cluster/vms")).json()
                return [(vm["name"], vm["state"]) for vm in (*found["vms"], *found["elsewhere"])]

            alone = await lines_of_lists(member)
            others = [
                await put(hosts[number % 2], f"blog_vm-{number}")
                for number in range(2 * OTHERS_PER_NODE)
            ]
            await until(lambda: len(catalog) == len(others) + 2)
            among_others = await lines_of_lists(member)
            assert any(file == vm_list.__file__ for file, _ in among_others)
            more = among_others - alone
            assert {line: n for line, n in more.items() if n >= OTHERS_PER_NODE * 0.8} == {}

            # Nor is the whole list sent to a node that has lost its place in the other's changes.
            neighbours = (await pair.a.real[Nodes].use()).neighbours
            [peer] = neighbours.cached()
            lost = HostQuery(changes_only=True, projects=("shop",))
            report = await HOST_READ.call(parts(pair.a).peers, peer.node.id, lost)
            assert (report.vms, report.changed, len(report.of_projects)) == (None, None, 1)

            # A whole list is built in parts, and a member's list leaves it in the cache.
            monkeypatch.setattr(own_host, "VMS_PER_TURN", 7)
            [peer] = await neighbours.query_all()
            assert len(peer.vms) == OTHERS_PER_NODE + 1
            await listed()
            assert len(neighbours.cached()[0].vms) == len(peer.vms)

            # The indexes follow VMs that change their project, also those of an unreachable node.
            for host, leaving, coming in zip(hosts, own, others, strict=False):
                await host.inventory.update(leaving.id, name=f"blog_was-{leaving.id}")
                await host.inventory.update(coming.id, name=coming.name.replace("blog", "shop"))
            await until(
                lambda: [catalog[vm.id].name for vm in others[:2]] == ["shop_vm-0", "shop_vm-1"]
            )
            assert await listed() == [("shop_vm-0", "stopped"), ("shop_vm-1", "stopped")]
            await until(lambda: not any(catalog[vm.id].name.startswith("shop") for vm in own))
            await until(
                lambda: [vm["id"] for vm in neighbours.cached(["shop"])[0].vms] == [others[1].id]
            )
            pair.link.broken = True
            [remote] = (await member.get("/cluster/vms")).json()["elsewhere"]
            assert (remote["id"], remote["stranded"]) == (others[1].id, True)
