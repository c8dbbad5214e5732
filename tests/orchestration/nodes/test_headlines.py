"""The sentences that say what has happened."""

from __future__ import annotations

from typing import Any

import pytest

from novacron.dwcp.path_choice import fallback_warning
from novacron.network.paths import Path
from novacron.orchestration.availability.outages.core import TUNNELS
from novacron.orchestration.nodes import headlines
from novacron.orchestration.nodes.condition import Reason, alert_reasons, verdict
from novacron.orchestration.nodes.headlines import AffectedVm, NodeFacts, describe_situation

AT = 64500.0
STAMP = "1970-01-01T17:55:00Z"
NOW = AT + 120
A, B = (NodeFacts(name, started_at=AT, condition=verdict([])) for name in ("node-a", "node-b"))
NO_QUORUM = Reason("cluster.state", "critical", "cannot reach a quorum")


def absent(name: str = "node-c", **facts: Any) -> NodeFacts:
    unknown = verdict([Reason("node.unreachable", "unknown", "")])
    return NodeFacts(name, **{"responds": False, "heard_at": AT, "condition": unknown, **facts})


def vm(name: str, fate: Any, **facts: Any) -> AffectedVm:
    return AffectedVm(name, name, fate, **facts)


def told(*nodes: NodeFacts, now: float = NOW, **options: bool) -> list[str]:
    found = describe_situation(nodes, now, **options).headlines
    return [one["text"].replace(STAMP, "17:55") for one in found]


def faulty(node: NodeFacts, *reasons: Reason) -> NodeFacts:
    return node._replace(condition=verdict(reasons))


def below(*nodes: NodeFacts) -> list[list[tuple[str, str]]]:
    found = describe_situation(nodes, NOW).headlines
    return [[(one["node"], one["text"]) for one in line.get("consequences", ())] for line in found]


def paths_down(nodes: str, network: str = "second") -> Reason:
    return Reason("network.down", "warning", f"the {network} network is down towards {nodes}")


def test_a_pulled_cable_is_one_sentence_about_its_host_and_hides_no_other_fault() -> None:
    paths = [Path("first", "", "", True), Path("second", "10.1.0.1", "10.1.0.2", False)]
    detour = Reason(
        "data.fallback", "warning", fallback_warning("x", paths, "10.1.0.0/24", "first")
    )
    tunnels = Reason("host.cut_off", "critical", f"the host has lost {TUNNELS.title}")
    full = Reason("pool.full", "critical", "pool local is full")
    nodes = (
        faulty(A, paths_down("node-b"), detour),
        faulty(B, paths_down("node-a, node-c"), detour, tunnels, full),
        faulty(NodeFacts("node-c"), paths_down("node-b"), detour),
    )
    assert told(*nodes) == [
        "node-b is cut off from node-a and node-c on the second network, and only the other network connects them.",
        "On node-b, pool local is full.",
    ]
    of_cable, _ = below(*nodes)
    assert (len(of_cable), of_cable[0]) == (7, ("node-b", tunnels.text))
    assert describe_situation(nodes, NOW).headlines[0]["severity"] == "critical"
    assert told(*nodes, is_member=True) == []


def test_a_dead_switch_is_blamed_on_no_host() -> None:
    names = ["node-a", "node-b", "node-c"]
    nodes = [
        faulty(NodeFacts(name), paths_down(", ".join(one for one in names if one != name), "first"))
        for name in names
    ]
    assert told(*nodes) == [
        "The first network is down between node-a, node-b and node-c, and only the other network connects them."
    ]


def test_only_what_names_the_dead_host_stands_below_it() -> None:
    def replica_on(node: str) -> Reason:
        return Reason("vm.no_replica", "warning", f"VM db is without a replica: it is on {node}, x")

    def unknown(*peers: str) -> Reason:
        firing = [("NovaCronNodeUnknown", "warning", f"node-b cannot reach {one}") for one in peers]
        return next(alert_reasons(firing))

    own = faulty(A, replica_on("node-c"), replica_on("node-cc"), unknown("node-c"))
    assert below(own, faulty(B, unknown("node-c", "node-d")), absent()) == [
        [("node-a", replica_on("node-c").text), ("node-a", unknown("node-c").text)]
    ]


def test_a_healthy_cluster_has_no_headline() -> None:
    assert describe_situation([A, B], NOW) == ([], "healthy", {})


@pytest.mark.parametrize(
    ("vms", "sentences"),
    [
        ([], "It has no VMs."),
        ([vm(n, "running", node="node-b") for n in "xy"], "Its 2 VMs run on node-b."),
        ([vm("db", "running", node="node-a")], "Its VM db runs on node-a."),
        (
            [vm("db", "no_failover"), vm("web", "running", node="node-b"), vm("x", "was_stopped")],
            "1 of its 3 VMs runs on node-b. VM db has no fail-over, and waits for node-c. VM x was stopped already.",
        ),
        ([vm("db", "imminent"), vm("web", "imminent")], "VMs db and web are about to fail over."),
        ([vm("db", "leased")], "VM db will fail over once the lease of node-c has expired."),
        ([vm("db", "pending")], "VM db has not failed over yet."),
        ([vm("db", "blocked", why="no room")], "VM db cannot fail over: no room."),
        (
            [vm("db", "not_running", node="node-b")],
            "VM db failed over to node-b, but is not running.",
        ),
    ],
)
def test_a_dead_host_is_followed_by_the_fate_of_its_vms(
    vms: list[AffectedVm], sentences: str
) -> None:
    assert told(A, B, absent(vms=vms)) == [f"node-c has been down since 17:55. {sentences}"]


@pytest.mark.parametrize(
    ("facts", "text", "outage", "state"),
    [
        ({}, "has been down since 17:55. It has no VMs.", "down", "critical"),
        (
            {"heard_at": None},
            "is down. node-a has not heard from it since its own start at 17:55.",
            "down",
            "critical",
        ),
        (
            {"seen_by": ["node-b"], "vms": [vm("db", "no_failover")]},
            "has been unreachable from node-a since 17:55, but not from node-b.",
            "unreachable",
            "warning",
        ),
        (
            {"seen_by": ["node-a", "node-b"]},
            "is connected, but has not responded since 17:55.",
            "unreachable",
            "warning",
        ),
        (
            {"seen_by": ["node-a", "node-b"], "is_fenced": True},
            "has been down since 17:55. It has no VMs.",
            "down",
            "critical",
        ),
        (
            {"is_drained": True},
            "has been down since 17:55. It was drained, so no VM is affected.",
            "stopped",
            "warning",
        ),
        (
            {"has_announced_stop": True, "vms": [vm("db", "leased", at=AT)]},
            "has been down for a planned stop since 17:55. VM db will fail over at 17:55, unless node-c is back by then.",
            "stopped",
            "warning",
        ),
    ],
)
def test_an_absence_is_called_what_was_checked_and_never_unknown(
    facts: dict[str, Any], text: str, outage: str, state: str
) -> None:
    nodes = A, B, absent(**facts)
    assert told(*nodes) == [f"node-c {text}"]
    found = describe_situation(nodes, NOW)
    assert (found.outages, found.verdict) == ({2: outage}, state)
    assert "doctor" not in found.headlines[0]["remedy"]


def test_a_node_in_the_minority_says_so_once_with_the_effects_below() -> None:
    paused = Reason("vm.paused", "critical", "VM web is paused: no quorum")
    db = vm("db", "blocked", why="there is no quorum", is_recoverable=True)
    nodes = faulty(A, paused, NO_QUORUM), absent("node-b", vms=[db]), absent()
    assert told(*nodes) == [
        "node-b and node-c have been down, or cut off from node-a, the first since 17:55, so node-a cannot reach a quorum. VM db cannot fail over: there is no quorum."
    ]
    assert below(*nodes) == [[("node-a", paused.text), ("node-a", NO_QUORUM.text)]]
    assert describe_situation(nodes, NOW).headlines[0]["recoverable"] == []


def test_full_storage_comes_before_the_vms_that_it_pauses() -> None:
    def full(free: str) -> Reason:
        return Reason("pool.full", "critical", f"pool team is full: {free} free")

    paused = Reason("vm.paused", "critical", "VM web is paused: no space left")
    disk = Reason("disk.full", "critical", "the data directory's disk is full: 0 B free")
    assert told(faulty(A, paused, full("0 B")), faulty(B, full("4 KiB"), disk)) == [
        "On node-b, the data directory's disk is full: 0 B free.",
        "On node-a and node-b, pool team is full.",
        "On node-a, VM web is paused: no space left.",
    ]


def test_only_vms_that_wait_and_can_run_elsewhere_are_offered_for_recovery() -> None:
    vms = [
        vm("db", "no_failover", is_recoverable=True, replica_node="node-b"),
        vm("local", "no_failover"),
        vm("web", "imminent", is_recoverable=True),
    ]
    [found] = describe_situation([A, B, absent(vms=vms, in_doubt=True)], NOW).headlines
    assert found["recoverable"] == [
        {"id": "db", "name": "db", "node": "node-c", "replica_node": "node-b"}
    ]
    assert "`novacron node remove node-c`" in found["remedy"]
    [found] = describe_situation([A, B, absent(vms=vms, seen_by=["node-b"])], NOW).headlines
    assert found["recoverable"] == [], "its node may be running it"


def test_a_slow_forecast_does_not_hide_the_recovery() -> None:
    lost = absent(vms=[vm("db", "pending", is_recoverable=True)])
    [found] = describe_situation([A, B, lost], NOW).headlines
    assert [one["name"] for one in found["recoverable"]] == ["db"]


def test_a_return_is_news_for_an_hour_and_a_drain_for_as_long_as_it_lasts() -> None:
    back = NodeFacts("node-c", started_at=AT, vms=[vm("db", "running", node="node-b", at=1.0)])
    drained = "node-b is drained, and accepts no VMs."
    nodes = A, B._replace(is_drained=True), back
    assert told(*nodes) == [
        "node-c has been back since 17:55. VM db failed over, and stays on node-b.",
        drained,
    ]
    assert told(*nodes, now=AT + headlines.RECENT_SECONDS) == [drained]
    assert describe_situation(nodes, NOW).verdict == "healthy"


def test_a_member_hears_only_of_the_nodes_of_their_vms_and_no_count() -> None:
    vms = [vm("shop_web", "running", node="node-b"), vm("shop_db", "no_failover")]
    nodes = faulty(A, NO_QUORUM), B._replace(is_drained=True), A, absent(vms=vms), absent("node-d")
    options = {"of_some_vms": True, "is_member": True}
    assert told(*nodes, **options) == [
        "node-c has been down since 17:55. VM shop_web runs on node-b. VM shop_db has no fail-over, and waits for node-c."
    ]
    assert describe_situation(nodes, NOW, **options).headlines[0]["remedy"] == ""


def test_a_hundred_nodes_with_ten_thousand_vms_take_a_few_lines() -> None:
    def vms(node: int) -> list[AffectedVm]:
        running = [vm(f"r{node}-{n}", "running", node=f"up-{n % 60}") for n in range(200)]
        blocked = [
            vm(f"b{node}-{n}", "blocked", why=f"reason {n}", is_recoverable=True) for n in range(50)
        ]
        return running + blocked

    up = [
        faulty(A._replace(name=f"up-{n}"), Reason("vm.down", "critical", f"VM v{n} is down: why"))
        for n in range(60)
    ]
    nodes = [*up, *(absent(f"n{n}", heard_at=AT + n, vms=vms(n)) for n in range(40))]
    found = told(*nodes)
    assert found[0].startswith(
        "n0, n1, n2 and 37 more have been down, the first since 17:55. 8000 of their 10000 VMs run on 60 other nodes."
    )
    assert found[-1].startswith("54 more faults are critical")
    assert len(" ".join(found)) < 1000
    assert len(describe_situation(nodes, NOW).headlines[0]["recoverable"]) == 10
