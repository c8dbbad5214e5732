"""A command names what its changes have ended or destroyed: once, briefly, and on standard error."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import patch

import pytest

from novacron.cli.client import NodeClient
from novacron.cli.client_errors import NodeBusyError
from tests.cli.conftest import Answers
from tests.cli.test_calls import API, Run
from tests.cli.test_calls import command as command
from tests.cli.vm.stand_in import TASK, task_view, vm_view


def effect(vm: str, outcome: str, kind: str, predicate: str, subject: str = "") -> dict[str, str]:
    fields = {"vm": vm, "vm_id": f"id-{vm}", "outcome": outcome, "kind": kind, "subject": subject}
    return fields | {"text": f"{vm} {predicate}"}


def plan_of(*effects: dict[str, str], **more: Any) -> dict[str, Any]:
    return {"effects": [*effects], "omitted": 0, "refusal": None, "unknown": [], "notes": []} | more


DELETION = plan_of(
    effect("web", "destroys", "vm", "is deleted permanently"),
    effect("web", "destroys", "disk", "loses disk root permanently", "root"),
    effect("shop", "ends", "start_order", "loses its start after web", "web"),
    effect("web", "ends", "failover", "loses fail-over"),
    effect("web", "stops", "vm", "stops"),
)
WARNINGS = (
    "novacron: warning: shop loses its start after web\nnovacron: warning: web loses fail-over\n"
)


@pytest.mark.parametrize("option", [(), ("-q",), ("--json",), ("--no-wait",)])
def test_a_deletion_names_the_promises_that_end_but_not_the_disks(
    command: Run, rest: Answers, option: tuple[str, ...]
) -> None:
    rest.otherwise = (202, {"task": task_view(state="done"), "plan": DELETION})
    status, out, err = command("vm", "delete", "web", *option)
    assert (status, err) == (0, WARNINGS)
    if "--json" in option:
        assert json.loads(out)["tasks"][0]["plan"] == DELETION
    else:
        assert "loses" not in out


def test_a_task_that_fails_has_lost_nothing(command: Run, rest: Answers) -> None:
    rest.otherwise = (202, {"task": task_view(), "plan": DELETION})
    rest.tasks[TASK] = task_view(state="failed", version=2)
    status, _, err = command("vm", "delete", "web")
    assert (status, "loses" in err) == (1, False)


@pytest.mark.parametrize(
    ("line", "ending"),
    [
        ("node drain", {"kind": "node.drain", "state": "failed"}),
        ("rebalance", {"kind": "cluster.rebalance", "state": "cancelled"}),
        ("rebalance", {"kind": "cluster.rebalance", "state": "done", "result": {"failed": ["x"]}}),
    ],
)
def test_migrations_that_fail_in_part_name_what_may_be_lost(
    command: Run, rest: Answers, line: str, ending: dict[str, Any]
) -> None:
    plan = plan_of(effect("web", "ends", "failover", "loses fail-over"))
    rest.otherwise = (202, {"task": task_view(**ending), "plan": plan})
    status, _, err = command(*line.split(), "--json")
    loss, doubt = err.splitlines()
    assert (status, loss) == (1, "novacron: warning: web loses fail-over")
    assert "not all of this may apply" in doubt


def test_what_goes_with_a_removed_node_is_named_once_also_if_quiet(
    command: Run, rest: Answers
) -> None:
    plan = plan_of(
        effect("db", "ends", "vm", "loses node c, and no other can run it"),
        effect("web", "ends", "stored_copy", "loses its copy from site dr on c", "dr"),
    )
    fates = [{"name": "db", "fate": "lost", "why": "local disks"}]
    removed = {"node_id": "c0", "name": "c", "vms": ["db"], "fates": fates, "plan": plan}
    rest.otherwise = (200, removed | {"lost_copies": [{"name": "web", "site": "dr"}]})
    assert command("node", "remove", "c")[2] == ""
    err = command("node", "remove", "c", "-q")[2]
    assert err.splitlines() == [f"novacron: warning: {one['text']}" for one in plan["effects"]]


def test_a_disk_is_named_if_the_command_is_about_something_else(
    command: Run, rest: Answers
) -> None:
    plan = plan_of(effect("web", "destroys", "disk", "loses disk data permanently", "data"))
    rest.otherwise = (202, {"task": task_view(state="done"), "plan": plan})
    assert command("vm", "disk", "remove", "web", "data")[2] == ""
    assert "web loses disk data permanently" in command("vm", "restore", "web", "monday")[2]


def test_what_the_notes_of_a_response_say_is_said_once(command: Run, rest: Answers) -> None:
    plan = plan_of(
        effect("web", "ends", "schedule", "loses its backups by schedule nightly", "nightly"),
        effect("web", "ends", "schedule", "loses its backups by schedule night", "night"),
        effect("web", "begins", "schedule", "gets its backups by schedule shop", "shop"),
        unknown=["cannot read the sites"],
    )
    notes = ["shop_web gets no more backups by schedule nightly, and no other schedule covers it"]
    rest.by_path[f"{API}/vms/web"] = (200, vm_view("shop_web", notes=notes, plan=plan))
    _, out, err = command("vm", "rename", "web", "shop_web")
    assert notes[0] in out
    assert err.splitlines() == [
        "novacron: warning: web loses its backups by schedule night",
        "novacron: warning: cannot read the sites",
    ]
    assert "schedule nightly" in command("vm", "rename", "web", "shop_web", "-q")[2]


def test_a_thousand_effects_take_a_few_lines_and_hide_no_kind(command: Run, rest: Answers) -> None:
    vms = [f"vm{number}" for number in range(500)]
    plan = plan_of(
        *(effect(vm, "ends", "port", f"loses port {n}") for n, vm in enumerate(vms[1:])),
        *(effect(vm, "ends", "schedule", "loses its backups by schedule nightly") for vm in vms),
        effect("db", "ends", "failover", "loses fail-over\x1b"),
        omitted=9000,
    )
    rest.otherwise = (200, {"deleted": "shop", "plan": plan})
    lines = command("project", "delete", "shop")[2].replace("novacron: warning: ", "").splitlines()
    assert len(lines) == 9
    assert lines[5].startswith("and 494 more of this kind, for vm6, vm7")
    assert lines[6].startswith("each of 500 VMs loses its backups by schedule nightly (vm0, vm1,")
    assert lines[6].endswith("vm19 and 480 more)")
    assert lines[7] == "db loses fail-over\ufffd"
    assert "9000 more effects" in lines[8]


def test_a_promise_that_a_later_step_renews_is_shown_with_its_new_terms(
    command: Run, rest: Answers
) -> None:
    ended = effect("web", "ends", "port", "loses its published port tcp:80", "tcp:80")
    renewed = effect("web", "begins", "port", "gets its published port tcp:80 (open)", "tcp:80")
    other = effect("web", "begins", "autostart", "gets autostart")
    rest.in_turn[f"{API}/vms/web/pause"] = [
        (200, vm_view(plan=plan_of(*effects))) for effects in ([ended], [renewed, other])
    ]
    err = command("vm", "pause", "web", "web")[2]
    assert err.splitlines() == [f"novacron: warning: {one['text']}" for one in (ended, renewed)]


def test_the_rate_limit_does_not_end_the_wait_for_a_task(command: Run, rest: Answers) -> None:
    """The dry runs of a long apply file use the limit up just before its first task."""
    rest.otherwise = (202, {"task": task_view(), "plan": DELETION})
    polls = [NodeBusyError("slow down", key="api.rate_limit"), task_view(state="done", version=2)]
    with patch.object(NodeClient, "get", side_effect=polls):
        status, _, err = command("vm", "delete", "web", "-q")
    assert (status, err) == (0, WARNINGS)
