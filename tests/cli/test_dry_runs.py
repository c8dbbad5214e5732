"""Each planned operation has a command with ``--dry-run``, which cannot send a change."""

from __future__ import annotations

import io
import json
import re
from pathlib import Path

import pytest

from novacron.api.operations.plans import PLANNED
from novacron.cli.parser import build_parser, declarations
from tests.api.routes import OPERATIONS
from tests.architecture.test_commands import commands, without_names
from tests.cli.conftest import Answers
from tests.cli.test_calls import API, Run
from tests.cli.test_calls import command as command
from tests.cli.test_losses import DELETION, effect, plan_of
from tests.cli.vm.stand_in import task_view

COMMANDS = {
    "vm.edit": "vm edit web --memory 4G | vm rename web shop",
    "vm.delete": "vm delete web db",
    **{f"vm.{one}": f"vm {one} web db" for one in ("start", "stop", "restart", "pause", "resume")},
    "vm.snapshot": "vm snapshot web monday",
    "vm.restore": "vm restore web monday",
    "vm.revert": "vm restore web monday --discard",
    "vm.snapshot.delete": "vm snapshots web --delete monday",
    "vm.disk.add": "vm disk add web data 1G",
    "vm.disk.resize": "vm disk resize web data +1G",
    "vm.disk.move": "vm disk move web data --pool fast",
    "vm.disk.limit": "vm disk limit web data --iops 5",
    "vm.disk.remove": "vm disk remove web data",
    "vm.cdrom.change": "vm cdrom eject web | vm cdrom insert web tools",
    "vm.firmware.change": "vm firmware web --uefi",
    "vm.rebuild": "vm rebuild web --image debian",
    "vm.nic.add": "vm nic add web backend",
    "vm.nic.edit": "vm nic edit web backend --no-anti-spoofing",
    "vm.nic.remove": "vm nic remove web backend",
    "vm.firewall.edit": "vm firewall web reset | vm firewall web policy --in deny",
    "vm.firewall.add": "vm firewall web allow tcp:80",
    "vm.firewall.remove": "vm firewall web remove 1",
    "vm.recover": "vm recover web --on node-b",
    "trash.restore": "trash restore 3f2a",
    "trash.purge": "trash purge 3f2a 4b1c",
    "backup.restore": "backup restore web --from vault",
    "backup.replace": "backup restore web --from vault --replace",
    "backup.delete": "backup delete 3f2a 4b1c --from vault",
    "backup.give": "backup give web --to-project shop --from vault",
    "backup.schedule.set": "backup schedule nightly --all --at 02:00 --to vault",
    "backup.schedule.pause": "backup schedule pause nightly",
    "backup.schedule.resume": "backup schedule resume nightly",
    "backup.schedule.delete": "backup schedule nightly --delete",
    "backup.target.remove": "backup target remove vault",
    "project.edit": "project edit shop --cpus 4",
    "project.rename": "project rename shop store",
    "project.delete": "project delete shop",
    "pool.remove": "pool remove fast --force",
    "network.edit": "network edit backend --default",
    "network.delete": "network delete backend",
    "site.edit": "site edit dr --storage 1T",
    "site.revoke": "site revoke dr",
    "site.discard": "site discard db",
    "replica.delete": "replica delete db",
    "node.remove": "node remove node-c",
    "node.cordon": "node cordon | node cordon node-b",
}
OLDER_DRY_RUNS = {
    "vm.create": "vm create web --image debian",
    "vm.migrate": "vm migrate web --to node-b",
    "site.migrate": "vm migrate web --to dr/",
    "vm.import.cancel": "vm import web --cancel",
    "node.drain": "node drain",
    "cluster.rebalance": "rebalance",
    "pool.give_up": "pool give-up old",
    "site.protect": "site protect db --to dr",
    "site.unprotect": "site unprotect db --from dr",
    "site.switch": "site switch db --to dr",
}
"""These have a dry run from before the plans, whose output they keep."""
WITHOUT_A_COMMAND = {"vm.firewall.rule.remove"}
ROUTES = {row.name: (row.method, row.path) for row in OPERATIONS}
NO_ROUTE = (404, {"detail": "there is nothing at /api/v1/plans/vms/web"})


def sent(rest: Answers) -> list[tuple[str, str]]:
    """Every request but those that only read."""
    return [
        *(("POST", path) for path, _ in rest.posted),
        *(("PATCH", path) for path, _ in rest.patched),
        *(("PUT", path) for path, *_ in rest.uploaded),
        *(("DELETE", path) for path in rest.deleted),
    ]


def test_every_planned_operation_has_a_command_with_a_dry_run() -> None:
    assert PLANNED.keys() - COMMANDS.keys() - OLDER_DRY_RUNS.keys() - WITHOUT_A_COMMAND == set()
    for line in OLDER_DRY_RUNS.values():
        assert build_parser(line.split()).parse_args([*line.split(), "--dry-run"]).dry_run
    planned = {without_names(" ".join(ROUTES[name])) for name in PLANNED}
    assert [
        parser.prog
        for declared, parser in commands(declarations(), build_parser())
        if without_names(getattr(declared.run, "route", "")) in planned
        if "--dry-run" not in parser._option_string_actions
    ] == []


@pytest.mark.parametrize("operation", COMMANDS)
def test_a_dry_run_asks_only_for_the_plan_of_its_operation(
    command: Run, rest: Answers, operation: str
) -> None:
    rest.otherwise = (200, DELETION)
    for line in COMMANDS[operation].split(" | "):
        status, out, err = command(*line.split(), "--dry-run", "--json")
        assert (status, json.loads(out), err) == (0, DELETION, "")
    method, path = ROUTES[operation]
    route = rf"{API}(/nodes/node-b)?/plans{without_names(path).replace('{}', '[^/]+')}(\?.*)?"
    assert sent(rest)
    assert [one for one in sent(rest) if one[0] != method or not re.fullmatch(route, one[1])] == []


@pytest.mark.parametrize("line", ["node drain", "rebalance"])
def test_a_dry_run_of_many_migrations_names_what_they_end(
    command: Run, rest: Answers, line: str
) -> None:
    move = {"vm": "web", "node": "b", "why": "", "from_node": "a", "to_node": "b", "live": True}
    move |= {"gain": 0.5, "before": [1, 0], "after": [0.5, 0.5], "bytes": 1}
    plan = plan_of(effect("web", "ends", "start_order", "loses its start after db", "db"))
    rest.otherwise = (200, {"moves": [move], "refused": [], "plan": plan})
    status, out, _ = command(*line.split(), "--dry-run")
    assert (status, out.splitlines()[-1]) == (0, "web loses its start after db")
    assert [path.rpartition("/")[2] for _, path in sent(rest)] == ["plan"]


def test_the_option_takes_no_abbreviation_from_another() -> None:
    for _, parser in commands(declarations(), build_parser()):
        option = parser._option_string_actions.get("--dry-run")
        if hasattr(option, "yields_abbreviations"):
            for prefix in ("--d", "--dr"):
                meant = [one[0] for one in parser._get_option_tuples(prefix)]
                assert option not in meant or meant == [option], parser.prog
    words = ["vm", "restore", "web", "monday", "--dis"]
    assert build_parser(words).parse_args(words).discard


def test_several_vms_are_planned_although_one_is_refused_and_one_is_missing(
    command: Run, rest: Answers
) -> None:
    refusal = {"code": "vm.conflict", "what": "cannot delete db", "why": "protected", "remedy": "x"}
    db = plan_of(effect("db", "trashes", "vm", "goes to the trash"), refusal=refusal)
    rest.by_path[f"{API}/plans/vms/db?force=false"] = (200, db)
    rest.by_path[f"{API}/plans/vms/web?force=false"] = (200, DELETION | {"unknown": ["no quorum"]})
    rest.otherwise = (404, {"detail": "VM gone not found"})
    status, out, err = command("vm", "delete", "gone", "db", "web", "--dry-run", "-q")
    assert status == 1
    assert out.splitlines() == [
        *(one["text"] for one in db["effects"] + DELETION["effects"]),
        "unknown: no quorum",
        "dry run: nothing was changed",
    ]
    assert "VM gone not found" in err
    assert "would be refused: cannot delete db\n  why: protected" in err
    for names, expected in (("web", 0), ("web db", 1), ("web gone", 1)):
        assert command("vm", "delete", *names.split(), "--dry-run", "--json")[0] == expected


def test_an_older_node_cannot_plan_and_gets_no_change(command: Run, rest: Answers) -> None:
    rest.otherwise = NO_ROUTE
    for line in ("vm stop web", "vm edit web --cpus 2", "pool remove fast"):
        status, _, err = command(*line.split(), "--dry-run")
        assert (status, "the node cannot plan this change" in err) == (1, True)
    assert all(path.startswith(f"{API}/plans/") for _, path in sent(rest))


def test_a_dry_run_uploads_no_file(command: Run, rest: Answers, tmp_path: Path) -> None:
    (kernel := tmp_path / "vmlinuz").write_bytes(b"kernel")
    placement = {"vm": "web", "node": "a", "candidates": [], "excluded": []}
    rest.by_path[f"{API}/vms/plan"] = (200, placement)
    rest.otherwise = (200, plan_of() | {"images": []})
    status, out, _ = command("vm", "create", "web", "--kernel", str(kernel), "--dry-run")
    assert status == 0
    assert out.endswith(f"unknown: {kernel} is not checked: a dry run uploads no file\n")
    assert sent(rest) == [("POST", f"{API}/vms/plan"), ("POST", f"{API}/plans/vms")]


@pytest.mark.parametrize("can_plan", [True, False])
def test_a_confirmation_shows_the_plan_first_and_the_change_does_not_repeat_it(
    command: Run, rest: Answers, monkeypatch: pytest.MonkeyPatch, can_plan: bool
) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr("sys.stdin", Terminal("y\n"))
    plan = plan_of(effect("web", "destroys", "disk", "loses disk data permanently", "data"))
    rest.by_path[f"{API}/plans/vms/web/revert"] = (200, plan) if can_plan else NO_ROUTE
    rest.otherwise = (202, {"task": task_view(state="done"), "plan": plan if can_plan else None})
    status, _, err = command("vm", "restore", "web", "monday", "--discard")
    first = plan["effects"][0]["text"] if can_plan else "unknown: the node cannot plan this change"
    assert (status, err.startswith(first), err.endswith("[y/N] ")) == (0, True, True)


def test_the_dry_run_of_a_cancellation_cancels_no_migration(command: Run, rest: Answers) -> None:
    task = task_view(kind="vm.migrate")
    rest.by_path[f"{API}/vms/web"] = (200, {"id": "1", "name": "web"})
    rest.by_path[f"{API}/tasks?state=active"] = (200, {"tasks": [task]})
    said = "would cancel the migration; web would stay here\ndry run: nothing was changed\n"
    assert command("vm", "migrate", "web", "--cancel", "--dry-run") == (0, said, "")


def test_a_folder_does_not_hide_the_iso_of_its_name(command, rest, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "setup").mkdir()
    command("vm", "cdrom", "insert", "web", "setup", "--dry-run", "--json")
    assert [body["iso"] for _, body in rest.posted] == ["setup"]
