"""The condition of real nodes, and the node that an error names, by REST, gRPC and command line."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.api.operations import condition, response_models
from novacron.cluster.state.component import StateComponent
from novacron.errors import VmConflictError
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.peers import Node as Peer
from novacron.orchestration.nodes.missing import MissingNode
from novacron.orchestration.nodes.status import HostStatus, PoolSpace
from novacron.orchestration.vms.metrics import probes, usage
from novacron.orchestration.vms.metrics.component import VmMetrics
from novacron.tasks.record import TaskArguments
from novacron.vm.storage import pools
from novacron.vm.storage.pool import Space
from tests.api.grpc.client import connected, failure
from tests.api.nodes import Node, Pair, running
from tests.api.vm_layer import create_vm, features, parts
from tests.integration.commands import Done, run_here
from tests.prerequisites import tmpfs
from tests.tasks.plain_traits import PLAIN


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the verdict independent of the test host's speed and disk, and of earlier metrics."""
    monkeypatch.setattr(condition, "MEASURE_SECONDS", 60)
    monkeypatch.setattr("novacron.orchestration.nodes.condition.FILLING_FRACTION", 0)
    monkeypatch.setattr("novacron.monitoring.Monitoring.firing_alerts", lambda self: [])


def codes(verdict: Any) -> list[str]:
    """Leave out the components, whose health is polled and so lags."""
    return [one["code"] for one in verdict["reasons"] if not one["code"].startswith("component.")]


async def run(node: Node, line: str) -> Done:
    at = ("--data-dir", str(node.directory.root))
    return await trio.to_thread.run_sync(run_here, *line.split(), *at)


async def test_status_and_nodes_agree_on_a_full_pool_and_a_silent_node_is_unknown(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    def space(pool: Any) -> Space:
        return Space(2**40, 0 if pool.path.is_relative_to(pair.b.directory.root) else 2**39)

    monkeypatch.setattr(pools, "read_pool_disk_space", space)
    listed = await pair.a.get("/cluster/nodes")
    response_models.ClusterNodes.model_validate(listed)
    a, b = (row["condition"] for row in listed["nodes"])
    assert (codes(a), codes(b)) == ([], ["pool.full"])
    assert (listed["condition"], b["state"]) == ("critical", "critical")
    assert [(one["kind"], one["used_bytes"] > 0) for one in a["storage"]] == [
        ("data", True),
        ("pool", True),
    ]
    own = json.loads((await run(pair.b, "status --json")).out)["condition"]
    assert (own["state"], own["reasons"][0]) == (b["state"], b["reasons"][0])
    status, nodes = await run(pair.b, "status"), await run(pair.a, "nodes")
    assert (status.status, nodes.status) == (0, 0)
    assert f"critical: {b['reasons'][0]['text']}" in status.out
    assert f"critical on b: {b['reasons'][0]['text']}" in nodes.out
    assert "b pool local 1.0 TiB 1.0 TiB 0 B 100%" in " ".join(nodes.out.split())

    assert status.out.partition("\n")[0] == nodes.out.partition("\n")[0]
    assert nodes.out.startswith("On b, pool local is full: 0 bytes of 1 TiB free.\n")

    pair.link.broken = True
    b = (await pair.a.get("/cluster/nodes"))["nodes"][1]["condition"]
    assert (b["state"], codes(b), b["storage"]) == ("unknown", ["node.unreachable"], [])


async def test_each_node_reports_what_its_host_uses_until_that_is_stale(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    for node, memory_bytes in ((pair.a, 2**30), (pair.b, 2**31)):
        sampler = (await node.real[VmMetrics].use()).usage
        monkeypatch.setattr(probes, "read_host_usage", lambda used=memory_bytes: (used, {"cpu": 0}))
        for _ in range(2):
            await sampler._sample_host()
    listed = await pair.a.get("/cluster/nodes")
    response_models.ClusterNodes.model_validate(listed)
    assert [row["condition"]["usage"] for row in listed["nodes"]] == [
        {"cpu_percent": 0, "memory_bytes": 2**30},
        {"cpu_percent": 0, "memory_bytes": 2**31},
    ]
    monkeypatch.setattr(usage, "STALE_SECONDS", 0)
    assert "usage" not in await pair.b.get("/condition")


async def test_an_unmounted_pool_a_full_disk_and_a_lost_quorum_are_critical(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (team := tmp_path / "team").mkdir()
    async with running(tmp_path / "node", {"vm.pools": {"team": str(team)}}) as node:
        assert codes(await node.get("/condition")) == []
        await create_vm(node, pool="team")
        team.rename(tmp_path / "unmounted")
        found = await node.get("/condition")
        assert (found["state"], codes(found)) == ("critical", ["pool.absent"])
        assert found["storage"][-1]["free_bytes"] is None
        (tmp_path / "unmounted").rename(team)
        assert codes(await node.get("/condition")) == []

        with monkeypatch.context() as patch:
            full = condition.measure_space(str(tmp_path))._replace(free_bytes=0)
            patch.setattr(condition, "measure_space", lambda path: full)
            assert codes(await node.get("/condition")) == ["disk.full"]

        service = await node.real[StateComponent].service()
        with monkeypatch.context() as patch:
            patch.setattr(service.voter, "network_problem", "etcd cannot use both networks")
            found = await node.get("/condition")
            assert found["state"] == "warning"
            assert "cluster.one_network" in codes(found)

        monkeypatch.setattr(type(service), "health_problem", "cannot reach a quorum")
        found = await node.get("/condition")
        assert (found["state"], codes(found)) == ("critical", ["cluster.state"])


async def test_a_pool_that_has_become_read_only_is_critical(tmp_path: Path) -> None:
    with tmpfs(tmp_path / "fast", "4g") as fast:
        async with running(tmp_path / "node", {"vm.pools": {"fast": str(fast)}}) as node:
            assert codes(await node.get("/condition")) == []
            await trio.run_process(["mount", "-o", "remount,ro", fast])
            found = await node.get("/condition")
            assert (found["state"], codes(found)) == ("critical", ["pool.unwritable"])


async def test_emulation_counts_only_on_a_host_that_had_kvm(node: Node) -> None:
    hypervisor = node.real[Orchestration].host.hypervisor
    emulated = (await hypervisor.capabilities()).accelerator
    assert codes(await node.get("/condition")) == []
    hypervisor.accelerator = emulated._replace(lost=True)
    assert codes(await node.get("/condition")) == ["kvm.lost"]


def test_an_older_release_is_unknown_but_shows_its_pools() -> None:
    host = HostStatus("id", "b", "0.1.0", pools=[PoolSpace("local", False, 10, 4)])
    found = condition._unknown_condition(MissingNode(Peer("id", "b"), "older", ""), host)
    assert (found["state"], codes(found)) == ("unknown", ["node.older"])
    assert found["storage"][0]["used_bytes"] == 6


class _Fail(TaskArguments):
    KIND = "test.fail"
    TRAITS = PLAIN


async def test_an_error_names_the_node_on_which_it_happened(pair: Pair) -> None:
    async with pair.a.client() as client:
        assert (await client.get("/nodes/b/vms/none")).json()["node"] == "b"
        assert "node" not in (await client.get("/nodes/a/vms/none")).json()
    assert "\n  on:  b\n" in (await run(pair.a, "vm show none --node b")).err
    async with connected(pair.a) as grpc:
        _, text, trailers = await failure(grpc.call("VmRead", vm="none@b"))
    assert (trailers["novacron-error-node"], text[:5]) == ("b", "on b:")

    async def refuse(*_: Any) -> Any:
        raise VmConflictError("the disk is full")

    async def ask_a(*_: Any) -> None:
        await parts(pair.b).peers.request(pair.a.id, "vm.room", {})

    parts(pair.a).peers.register_handler("vm.room", refuse)
    tasks = parts(pair.b).tasks
    for handler, node in ((refuse, "b"), (ask_a, "a")):
        tasks.register(_Fail, handler)
        id = (await tasks.enqueue(_Fail(), "web")).id
        await tasks.wait_ended(id)
        for asked in (pair.a, pair.b):
            assert (await asked.get(f"/tasks/{id}"))["error"]["node"] == node
        assert f"\n  on:  {node}\n" in (await run(pair.a, f"task watch {id}")).err


async def test_a_vm_that_may_run_elsewhere_is_not_listed_as_stopped(node: Node) -> None:
    id = (await create_vm(node))["id"]
    # As after a power cut: the VM has fail-over, and the node has not reached a quorum.
    (await features(node)).fencing.fence.marked.add(id)
    assert (await node.get("/vms/web"))["state"] == "stopped"
    await node.real[Orchestration].host.inventory.update(id, wanted="running")
    assert (await node.get("/vms/web"))["state"] == "unknown"
    assert "web is unknown: waiting for a quorum" in (await run(node, "vm list")).out
    assert codes(await node.get("/condition")) == ["vm.unknown"]
