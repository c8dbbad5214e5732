"""``novacron nodes`` and ``node``."""

from __future__ import annotations

import argparse
import json
import re
import time
from collections.abc import Callable
from typing import Any

import pytest

from novacron.cli.times import format_time, parse_future_time
from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers
from tests.cli.node.test_status import at

Run = Callable[..., tuple[int, str, str]]


def node_view(name: str, **changes: Any) -> dict[str, Any]:
    return {
        "node_id": f"{name}-0000-11",
        "name": name,
        "address": "192.0.2.9:7401",
        "state": "connected",
        "seen_seconds": 0.0,
        "status": "up",
        "why": "",
        "heard_at": 1.7e9,
        "seen_by": ["a", "c"],
        "not_seen_by": [],
        "vms": {"running": 1, "all": 2},
        "cordoned": False,
        "reason": "",
        "until": None,
        "memory_limit_bytes": 2**33,
        "memory_committed_bytes": 2**32,
        "cpus_limit": 8,
        "cpus_committed": 1,
        "mode": "datacenter",
        "version": "0.1.0",
        "labels": {},
    } | changes


def test_nodes_are_shown_with_what_is_to_be_known_of_them(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rows = [
        node_view("a", state="this node", cordoned=True, reason="new disks"),
        node_view("b", status="unknown", seen_by=["c"], not_seen_by=["a"]),
        node_view("c", status="older", vms=None),
        node_view("d", status="unknown", seen_by=[], taken_vms={"web": "a", "db": "c"}),
        node_view("e", status="unknown", seen_by=[], in_doubt=True),
    ]
    rest.by_path["/api/v1/cluster/nodes"] = (200, {"nodes": rows})
    status, out, _ = run("nodes", *at(node))
    assert status == 0
    head, a, b, c, _, _, _, cordoned, unknown, taken, doubtful = out.splitlines()
    assert head.split()[:3] == ["NAME", "STATE", "CONDITION"]
    assert "this node, cordoned" in a
    assert " ".join(b.split()).startswith("b unknown unknown 1 of 2 1 of 2 - 1 of 8 - 4.0 GiB")
    assert "older release" in c
    assert cordoned == "a is cordoned: new disks"
    assert unknown == (f"b is unknown: last seen {format_time(1.7e9)}; seen by c, not by a")
    assert taken.endswith("no peer sees it; VMs now running on other nodes: db (c), web (a)")
    assert doubtful.endswith("permanently down: novacron node remove e")


def busy_node(name: str, cpu_percent: float | None, **changes: Any) -> dict[str, Any]:
    usage = {"cpu_percent": cpu_percent, "memory_bytes": 3 * 2**32}
    condition = {"state": "healthy", "reasons": [], "storage": [], "usage": usage}
    return node_view(name, cpus=4, memory_bytes=2**34, condition=condition, **changes)


def test_real_use_stands_beside_allocation_and_the_network_mode_only_in_json(
    run: Run, node: DataDirectory, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = [
        busy_node("a", 396.0),
        busy_node("idle", 0.0),
        busy_node("new", None),
        busy_node("confined", 900.0),
        busy_node("dead", 396.0, outage="down"),
    ]
    rest.by_path["/api/v1/cluster/nodes"] = (200, {"nodes": rows})
    out = run("nodes", *at(node))[1]
    assert [re.split(r"  +", line)[5:9] for line in out.splitlines()] == [
        ["CPU USED", "VCPUS", "MEMORY USED", "FREE FOR VMS"],
        ["99%", "1 of 8", "75%", "4.0 GiB"],
        ["0%", "1 of 8", "75%", "4.0 GiB"],
        ["-", "1 of 8", "75%", "4.0 GiB"],
        ["100%", "1 of 8", "75%", "4.0 GiB"],
        ["-", "-", "-", "-"],
    ]
    assert "datacenter" not in out
    assert json.loads(run("nodes", "--json", *at(node))[1])["nodes"][0]["mode"] == "datacenter"
    monkeypatch.setattr("novacron.cli.output.tables.terminal_width", lambda: 80)
    assert "CPU USED  MEMORY USED  FREE FOR VMS" in run("nodes", *at(node))[1]


def test_the_headlines_come_first_with_local_times_and_a_dead_node_is_not_unknown(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    now = time.time()
    stamps = [time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at)) for at in (1.7e9, now)]
    headline = {"code": "node.down", "text": " then ".join(stamps), "remedy": "", "recoverable": []}
    reason = {"code": "node.unreachable", "severity": "unknown", "text": "", "remedy": ""}
    condition = {"state": "unknown", "reasons": [reason], "storage": []}
    dead = node_view("c", status="unknown", outage="down", seen_by=[], condition=condition)
    listed = {"nodes": [dead], "headlines": [headline | {"nodes": ["c"]}]}
    rest.by_path["/api/v1/cluster/nodes"] = (200, listed)
    rest.by_path["/api/v1/status"] = (200, {"state": "ready"})
    status, out, _ = run("nodes", *at(node))
    first = out.splitlines()[0]
    assert (status, "unknown" in out) == (0, False)
    assert first.startswith(f"{format_time(1.7e9)} then ")
    assert first.endswith(time.strftime(" %H:%M", time.localtime(now)))
    assert first.count("-") == 2 or time.localtime(now).tm_yday != time.localtime().tm_yday
    assert run("status", *at(node))[1].splitlines()[0] == first


def test_a_node_of_the_last_release_is_asked_for_what_it_knows(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    kept = ("node_id", "name", "address", "state", "seen_seconds")
    rows = [{name: node_view("b")[name] for name in kept}]
    rest.by_path["/api/v1/nodes"] = (200, {"nodes": rows})
    assert json.loads(run("nodes", "--json", *at(node))[1]) == {"nodes": rows}
    assert "connected" in run("nodes", *at(node))[1]


def test_a_cordon_ends_when_it_is_told_to_and_any_node_can_be_named(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path["/api/v1/nodes/b/node/cordon"] = (200, {})
    status, out, _ = run("node", "cordon", "b", "--reason", "disks", "--until", "2h", *at(node))
    assert (status, out.startswith("b is cordoned until ")) == (0, True)
    [(path, body)] = rest.posted
    assert path == "/api/v1/nodes/b/node/cordon"
    assert body["reason"] == "disks"
    assert time.time() + 3600 < body["until"] <= time.time() + 7200


def test_a_time_to_come_is_the_next_one() -> None:
    now = time.time()
    for typed in ("00:00", "23:59", time.strftime("%H:%M", time.localtime(now))):
        assert now < parse_future_time(typed) <= now + 25 * 3600
    with pytest.raises(argparse.ArgumentTypeError, match="in the past"):
        parse_future_time("2020-01-31 08:12")


def test_who_removes_a_node_is_told_what_is_left_to_do(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path["/api/v1/cluster/nodes/c"] = (200, {"node_id": "c0", "name": "c", "vms": ["db"]})
    out = run("node", "remove", "c", *at(node))[1]
    assert out.startswith("Removed node c\nVMs that have not failed over: db\n")
    assert "novacron certificate revoke c0" in out
