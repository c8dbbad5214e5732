"""``novacron vm list`` and ``show``; power, snapshots, disks."""

from __future__ import annotations

import io
import json
import os
import re
import sys
from collections.abc import Callable

import pytest

from novacron.cli.watch import redraw
from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers
from tests.cli.node.test_status import at
from tests.cli.vm.stand_in import TASK, ends, port, task_view, vm_view

Run = Callable[..., tuple[int, str, str]]

VMS = "/api/v1/vms"
NONE = "there is no virtual machine wbe"


def test_without_an_action_they_are_listed_in_80_columns(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    ports = [port(8080, 80, host_address="192.168.100.200"), port(8443, 443)]
    stopped = vm_view(
        "db", state="paused", why="no space on local", addresses=[], uptime_seconds=None
    )
    rest.by_path[VMS] = (200, {"vms": [vm_view(publish=ports), stopped]})
    for line in ("vm", "vm list", "vm ls"):
        status, out, err = run(*line.split(), *at(node))
        assert (status, err) == (0, "")
        assert out.splitlines() == [
            "NAME  STATE    CPUS  MEMORY   ADDRESS                      UPTIME",
            "web   running  2     2.0 GiB  192.168.100.200:8080->80 +1  1 h 1 min",
            "db    paused   2     2.0 GiB  -                            -",
            "",
            "db is paused: no space on local",
        ]
    assert json.loads(run("vm", "--json", *at(node))[1]) == rest.by_path[VMS][1]
    rest.by_path[VMS] = (200, {"vms": []})
    assert "novacron vm create" in run("vm", *at(node))[1]


def test_a_size_that_waits_for_a_restart_is_not_shown_as_the_vms_size(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    web, db = vm_view(running_cpus=1, running_memory_bytes=2**30), vm_view("db", running_cpus=4)
    rest.by_path[VMS] = (200, {"vms": [web, db]})
    lines = run("vm", "list", *at(node))[1].splitlines()
    assert [line.split()[2:5] for line in lines[1:3]] == [["1", "1.0", "GiB"], ["4", "2.0", "GiB"]]
    assert lines[4:] == [
        "web gets 2 vCPUs and 2 GiB of memory at its next start",
        "db gets 2 vCPUs at its next start",
    ]
    rest.by_path[f"{VMS}/web"] = (200, web)
    shown = " ".join(run("vm", "show", "web", *at(node))[1].split())
    assert "cpus: 1 (2 at the next start)" in shown
    assert "memory: 1 GiB (2 GiB at the next start)" in shown
    assert "running_" not in shown


def test_machines_of_other_nodes_are_listed_with_them_and_silent_nodes_are_named(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    def other(name: str, status: str, **more: object) -> dict[str, object]:
        about = {"why": "no route", "heard_at": None, "version": "0.1.0"}
        return {"node_id": name, "name": name, "status": status, **about, **more}

    gone = vm_view("db", state="unknown", why="b does not answer", node="b", uptime_seconds=None)
    answer = {
        "vms": [vm_view(publish=[], node="a")],
        "elsewhere": [gone | {"publish": [], "addresses": []}],
        "nodes": [
            other("b", "unknown", heard_at=1.7e9),
            other("c", "unknown"),
            other("d", "older"),
        ],
    }
    rest.by_path["/api/v1/cluster/vms"] = (200, answer)
    status, out, _ = run("vm", "list", *at(node))
    lines = out.splitlines()
    assert status == 0
    assert [line.split()[-1] for line in lines[:3]] == ["NODE", "b", "a"]
    assert lines[2 + 2].startswith("b is unreachable: its VMs are shown as last seen 2023-11-14")
    assert lines[5] == "c is unreachable: no route; its VMs are unknown"
    assert lines[6] == "d runs 0.1.0: its VMs can only be listed on that node"
    # What scripts read is what it was: the machines of the node that is asked.
    scripted = json.loads(run("vm", "list", "--json", *at(node))[1])
    assert [vm["name"] for vm in scripted["vms"]] == ["web"]
    rest.by_path[VMS] = (200, {"vms": answer["vms"]})
    assert json.loads(run("vm", "list", "--here", "--json", *at(node))[1]) == rest.by_path[VMS][1]


def test_a_watched_list_is_printed_when_it_changes(
    run: Run, node: DataDirectory, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two = vm_view(), vm_view(state="stopped", uptime_seconds=None)
    later = vm_view(uptime_seconds=3702.0)
    rest.in_turn[VMS] = [(200, {"vms": [vm]}) for vm in (one, later, two)]
    rest.by_path["/api/v1/events?wait=0"] = (200, {"events": [], "next": 7, "lost": False})
    rest.by_path["/api/v1/events?kind=vm&wait=2&after=7"] = rest.by_path["/api/v1/events?wait=0"]
    status, out, _ = run("vm", "list", "--watch", "--json", *at(node))
    assert status == 1, "the stand-in has no more answers"
    assert [json.loads(line)["vms"][0]["state"] for line in out.splitlines()] == [
        "running",
        "stopped",
    ]


def test_on_a_terminal_it_is_drawn_over_itself_and_fits() -> None:
    size = os.terminal_size((8, 4))
    assert redraw("a\nb", 0, size) == ("a\x1b[K\nb\x1b[K\n\x1b[J", 2)
    text, drawn = redraw("a long line\nb\nc\nd\ne", 2, size)
    assert text.startswith("\x1b[2Aa long l\x1b[K\nb\x1b[K\n… 3 more")
    assert drawn == 3


def test_one_is_shown_with_units(run: Run, node: DataDirectory, rest: Answers) -> None:
    rest.by_path[f"{VMS}/web"] = (200, vm_view(publish=[port(8080, 80)]))
    _, out, _ = run("vm", "show", "web", *at(node))
    shown = " ".join(out.split())
    for part in ("memory: 2.0 GiB", "publish: 127.0.0.1:8080 -> 80", "pid: 4711", "size: 20.0 GiB"):
        assert part in shown
    assert json.loads(run("vm", "show", "web", "--json", *at(node))[1])["pid"] == 4711


def test_images_are_shown_by_name_or_else_by_id(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    vm = vm_view(kernel="id-1", initrd="id-2")
    vm["disks"][0]["image"] = "id-3"
    rest.by_path[f"{VMS}/web"] = (200, vm)

    def shown() -> list[str]:
        status, out, err = run("vm", "show", "web", *at(node))
        assert (status, err) == (0, "")
        return re.findall(r"^(?:    image|kernel|initrd): +(.*)", out, re.MULTILINE)

    rest.by_path["/api/v1/images"] = (403, {"detail": "denied"})
    assert shown() == ["id-3", "id-1", "id-2"]
    # An older node, which has no cluster/images.
    rest.by_path["/api/v1/images"] = (200, {"images": [{"id": "id-1", "name": "vmlinuz"}]})
    assert shown() == ["id-3", "vmlinuz", "id-2"]
    elsewhere = {"id": "id-4", "name": "debian-12", "copies": [{"id": "id-4"}, {"id": "id-3"}]}
    rest.by_path["/api/v1/cluster/images"] = (200, {"images": [elsewhere]})
    assert shown() == ["debian-12", "vmlinuz", "id-2"]
    assert json.loads(run("vm", "show", "web", "--json", *at(node))[1]) == vm


def test_a_name_that_is_none_is_answered_by_the_node(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path[f"{VMS}/wbe"] = (404, {"detail": NONE, "remedy": "did you mean web?"})
    status, _, err = run("vm", "show", "wbe", *at(node))
    assert status == 1
    assert err == f"novacron: {NONE}\n  do:  did you mean web?\n"


@pytest.mark.parametrize(
    ("line", "path", "body", "said"),
    [
        ("start web", "web/start", None, "web is running"),
        ("stop web --force", "web/stop", {"force": True}, "web is stopped"),
        ("stop web -t 5m", "web/stop", {"force": False, "timeout": 300.0}, "web is stopped"),
        ("restart web", "web/restart", {"force": False}, "web was restarted"),
        (
            "snapshot web before",
            "web/snapshots",
            {"name": "before", "memory": True},
            "created snapshot before; restore it with `novacron vm restore web before`",
        ),
        (
            "restore web before",
            "web/restore",
            {"snapshot": "before"},
            "restored web to snapshot before",
        ),
        (
            "restore web before --discard --yes",
            "web/revert",
            {"snapshot": "before"},
            "restored web to snapshot before, and discarded its former state",
        ),
        (
            "disk add web data 100G",
            "web/disks",
            {"name": "data", "size_bytes": 100 * 1024**3},
            "added disk data (100 GiB) to web",
        ),
    ],
)
def test_what_is_started_and_said(
    run: Run, node: DataDirectory, rest: Answers, line: str, path: str, body: object, said: str
) -> None:
    ends(rest, f"{VMS}/{path}")
    assert run("vm", *line.split(), *at(node)) == (0, f"{said}\n", "")
    assert rest.posted == [(f"{VMS}/{path}", body)]


def test_a_restore_discards_nothing_without_a_confirmation(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    status, _, err = run("vm", "restore", "web", "before", "--discard", *at(node))
    assert (status, rest.posted) == (1, [])
    assert "confirm with --yes" in err


@pytest.mark.parametrize(
    ("line", "path", "said"),
    [
        ("delete web", "web?force=false", "web was deleted permanently (without --trash)"),
        ("rm -f web --trash", "web?force=true&trash=true", "web was deleted"),
        ("snapshots web --delete old", "web/snapshots/old", "deleted snapshot old of web"),
        ("disk remove web data", "web/disks/data", "removed disk data from web"),
    ],
)
def test_what_is_deleted_and_said(
    run: Run, node: DataDirectory, rest: Answers, line: str, path: str, said: str
) -> None:
    ends(rest, f"{VMS}/{path}")
    assert run("vm", *line.split(), *at(node)) == (0, f"{said}\n", "")
    assert rest.deleted == [f"{VMS}/{path}"]


def test_a_script_that_runs_at_a_terminal_deletes_without_a_question(
    run: Run, node: DataDirectory, rest: Answers, monkeypatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("the script's next line\n"))
    for stream in (sys.stdin, sys.stdout):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    ends(rest, f"{VMS}/web?force=false")
    assert run("vm", "delete", "web", *at(node))[0] == 0
    assert (rest.deleted, sys.stdin.tell()) == ([f"{VMS}/web?force=false"], 0)


def test_one_of_several_that_is_refused_leaves_the_others_alone(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    ends(rest, f"{VMS}/web/stop")
    rest.by_path[f"{VMS}/wbe/stop"] = (404, {"detail": NONE})
    status, out, err = run("vm", "stop", "wbe", "web", *at(node))
    assert (status, out) == (1, "web is stopped\n")
    assert NONE in err
    _, out, _ = run("vm", "stop", "web", "--json", *at(node))
    assert [task["id"] for task in json.loads(out)["tasks"]] == [TASK]


def test_pausing_answers_at_once(run: Run, node: DataDirectory, rest: Answers) -> None:
    rest.by_path[f"{VMS}/web/pause"] = (200, vm_view(state="paused"))
    assert run("vm", "pause", "web", *at(node)) == (0, "web is paused\n", "")


def test_a_disk_grows_to_or_by_a_size(run: Run, node: DataDirectory, rest: Answers) -> None:
    rest.by_path[f"{VMS}/web"] = (200, vm_view())
    ends(rest, f"{VMS}/web/disks/root")
    for size in ("40G", "+20G"):
        status, out, _ = run("vm", "disk", "resize", "web", "root", size, *at(node))
        assert (status, out) == (0, "resized disk root of web\n")
    bodies = [body for _, body in rest.patched]
    assert bodies == [{"size_bytes": 40 * 1024**3}, {"grow_bytes": 20 * 1024**3}]


def test_snapshots_are_listed(run: Run, node: DataDirectory, rest: Answers) -> None:
    snapshot = {
        "name": "before",
        "created_at": 1_800_000_000.0,
        "memory": True,
        "size_bytes": 1024**3,
        "current": True,
    }
    rest.by_path[f"{VMS}/web"] = (200, vm_view(snapshots=[snapshot]))
    _, out, _ = run("vm", "snapshots", "web", *at(node))
    assert out.splitlines()[1].split()[0] == "before"
    rest.by_path[f"{VMS}/web"] = (200, vm_view())
    assert run("vm", "snapshots", "web", *at(node))[1] == "no snapshots\n"


def test_tasks_of_other_nodes_are_listed_with_their_node(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    own = task_view(created_at=2.0)
    other = task_view(created_at=3.0) | {"id": "beef0000", "node": "node-b"}
    rest.by_path["/api/v1/cluster/tasks?state=active"] = (
        200,
        {"tasks": [own], "elsewhere": [other]},
    )
    head, first, second = run("task", *at(node))[1].splitlines()
    assert "NODE" in head.split()
    assert (first[:4], "node-b" in first, " here " in second) == ("beef", True, True)


def test_tasks_are_listed_watched_and_cancelled(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    progress = {"done": 1024**3, "total": 2 * 1024**3, "unit": "bytes", "text": "copying"}
    active = task_view(progress=progress)
    rest.by_path["/api/v1/tasks?state=active"] = (200, {"tasks": [active]})
    _, out, _ = run("task", *at(node))
    line = out.splitlines()[1]
    assert line.startswith("7a7a1234  Creating web  running  token admin  here  ")
    assert line.endswith("  copying, 1.0 GiB of 2.0 GiB")
    rest.tasks[TASK] = task_view(state="done")
    assert run("task", "watch", *at(node)) == (0, "Creating web is done\n", "")
    rest.by_path[f"/api/v1/tasks/{TASK}/cancel"] = (200, task_view(state="cancelled"))
    assert run("task", "cancel", TASK.upper(), *at(node)) == (0, "Creating web is cancelled\n", "")


def test_pools_and_the_node(run: Run, node: DataDirectory, rest: Answers) -> None:
    pool = {"name": "local", "path": "/p", "shared": False, "size_bytes": 2048, "free_bytes": 1024}
    rest.by_path["/api/v1/pools"] = (200, {"pools": [pool | {"state": "available"}]})
    assert run("pool", *at(node))[1].splitlines()[1].split() == [
        "local", "2.0", "KiB", "1.0", "KiB", "no", "available", "-", "/p",
    ]  # fmt: skip
    capacity = {
        "cordoned": True,
        "reason": "new memory",
        "memory_bytes": 8 * 1024**3,
        "memory_committed_bytes": 2 * 1024**3,
        "memory_limit_bytes": 7 * 1024**3,
        "cpus": 4,
        "cpus_committed": 2,
        "cpus_limit": 16,
        "qemu": {"version": "7.2.22", "path": "/usr/bin/qemu", "accelerator": "tcg", "why": "slow"},
    }
    rest.by_path["/api/v1/node/capacity"] = (200, capacity)
    _, out, _ = run("node", *at(node))
    assert "2.0 GiB of 7.0 GiB allocated" in out
    assert "QEMU 7.2.22 (/usr/bin/qemu), tcg: slow" in out
    assert "no new VMs: new memory" in out
    rest.by_path["/api/v1/node/cordon"] = rest.by_path["/api/v1/node/uncordon"] = (200, capacity)
    assert run("node", "cordon", "--reason", "new memory", *at(node))[0] == 0
    assert run("node", "uncordon", *at(node))[0] == 0
    assert rest.posted == [
        ("/api/v1/node/cordon", {"reason": "new memory"}),
        ("/api/v1/node/uncordon", None),
    ]
