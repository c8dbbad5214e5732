"""``novacron vm migrate``: what an operator is told before, and while a machine is on its way."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from novacron.cli.task_progress import format_progress
from novacron.cli.vm.migrate import format_migration
from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers
from tests.cli.node.test_status import at
from tests.cli.test_losses import effect, plan_of
from tests.cli.vm.stand_in import task_view

Run = Callable[..., tuple[int, str, str]]
PLAN = "/api/v1/vms/web/migrate/plan"
MIB = 1024**2


def check(part: str, text: str = "", **error: str) -> dict[str, Any]:
    return {
        "part": part,
        "text": text,
        "fits": not error,
        "what": "",
        "why": "",
        "remedy": "",
    } | error


def plan(**changes: Any) -> dict[str, Any]:
    return {
        "vm": "web",
        "node": "node-b",
        "live": True,
        "fits": True,
        "checks": [check("memory", "1 GiB of 4 GiB")],
        "memory_bytes": 700 * MIB,
        "disk_bytes": 2048 * MIB,
        "snapshot_bytes": 0,
        "image_bytes": 0,
        "link_bytes_per_second": 110.0 * MIB,
        "written_bytes_per_second": 12.0 * MIB,
        "seconds": 26.4,
        "downtime_seconds": 0.12,
    } | changes


def test_a_plan_says_what_there_is_and_what_to_expect(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path[PLAN] = (200, plan())
    losses = plan_of(effect("web", "ends", "replica", "loses its replica"))
    rest.by_path["/api/v1/plans/vms/web/migrate"] = (200, losses)
    command = ("vm", "migrate", "web", "--to", "node-b", "--dry-run", *at(node))
    status, out, err = run(*command)
    assert (status, err) == (0, "")
    assert out.splitlines() == [
        "web can migrate live to node-b, in about 26 s, with a downtime of about 120 ms",
        "  memory     1 GiB of 4 GiB",
        "  to send    2.0 GiB of disks, 700 MiB of memory",
        "  link       110 MiB/s; the guest writes 12.0 MiB/s to its memory",
        "  web loses its replica",
    ]
    assert json.loads(run(*command, "--json")[1]) == {"plans": [plan() | {"plan": losses}]}


def test_faults_are_ignored_only_on_request_and_within_the_cluster(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path[PLAN] = (200, plan())
    command = ("vm", "migrate", "web", "--dry-run", *at(node))
    run(*command, "--to", "node-b")
    run(*command, "--to", "node-b", "--ignore-faults")
    # Earlier releases refuse the field.
    assert [body.get("ignore_faults") for path, body in rest.posted if path == PLAN] == [None, True]
    assert "only within a cluster" in run(*command, "--to", "east/", "--ignore-faults")[2]


def test_a_plan_explains_a_pause_for_the_whole_transfer(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path[PLAN] = (200, plan(written_bytes_per_second=None, downtime_seconds=7.0))
    _, out, _ = run("vm", "migrate", "web", "--to", "node-b", "--dry-run", *at(node))
    assert "110 MiB/s; without KVM, this grown VM is paused for the whole transfer" in out


def test_what_does_not_fit_is_named_and_fails_the_command(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    unknown = ("link_bytes_per_second", "written_bytes_per_second", "seconds", "downtime_seconds")
    full = check(
        "memory", what="there is too little memory", why="64 MiB are left", remedy="stop one"
    )
    answer = plan(fits=False, checks=[full], **dict.fromkeys(unknown))
    rest.by_path[PLAN] = (200, answer)
    status, out, _ = run("vm", "migrate", "web", "--to", "node-b", "--dry-run", *at(node))
    assert status == 1
    assert out.splitlines()[:2] == [
        "web cannot migrate live to node-b",
        "  memory     NO, there is too little memory: 64 MiB are left (stop one)",
    ]


def test_progress_has_rounds_bytes_rate_and_end() -> None:
    progress = {
        "done": 120 * MIB,
        "total": 192 * MIB,
        "unit": "bytes",
        "text": "sending its memory, round 2",
        "per_second": 85.0 * MIB,
        "seconds_left": 3.04,
    }
    assert format_progress(task_view("vm.migrate", progress=progress)) == (
        "Migrating web: sending its memory, round 2, 120 MiB of 192 MiB, 85.0 MiB/s, 3.0 s left"
    )


def test_a_range_and_a_promise(run: Run, node: DataDirectory, rest: Answers) -> None:
    told = {"seconds_low": 8.4, "seconds_high": 10.2, "promised": True}
    rest.by_path[PLAN] = (200, plan(**told))
    out = run("vm", "migrate", "web", "--to", "b", "--by", "18:00", "--dry-run", *at(node))[1]
    assert "in 8 to 11 s," in out
    assert "guaranteed yes" in out
    came = told | {"early_seconds": -2.0, "floor_bps": MIB, "rate_bps": 2 * MIB}
    said = format_migration(
        {"subject": "web", "result": {"node": "b", "seconds": 14, "promise": came}}
    )
    assert said.endswith(
        "guaranteed in 8 to 11 s; 2.0 s AFTER the deadline; 2.0 MiB/s, with a floor of 1.0 MiB/s"
    )
