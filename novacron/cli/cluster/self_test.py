"""``novacron cluster test``: prove the cluster with real guests, and say what to do about each failure."""

from __future__ import annotations

import argparse
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from novacron.cli.client_errors import NodeRefusedError
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.options import QUIET, flag, one_of, option
from novacron.cli.output.result import is_silent, print_result
from novacron.cli.output.tables import as_json, cell, terminal_width
from novacron.cli.task_progress import EXIT_FAILED, TaskFailedError, TaskRunner, task_error
from novacron.cli.task_reports import format_report, worded
from novacron.system import exits, rights

if TYPE_CHECKING:
    from novacron import responses

PARTS = ("fsync", "locks", "paths", "boot", "growth", "pools", "backups", "networks", "migration")


def _parse_parts(text: str) -> list[str]:
    words = text.lower().replace(",", " ").split()
    known = {part.removesuffix("s"): part for part in PARTS}
    if not words or any(word.removesuffix("s") not in known for word in words):
        raise argparse.ArgumentTypeError(f"{text!r} is not a list of {', '.join(PARTS)}")
    return [known[word.removesuffix("s")] for word in words]


def _parse_name(text: str) -> str:
    """An empty variable in a script must not start the whole test instead."""
    if not text.strip():
        raise argparse.ArgumentTypeError("the name is empty")
    return text.strip()


def run_cluster_test(args: argparse.Namespace) -> int:
    if args.report:
        _write_report(args.report, None)
    fields = {"only": [*dict.fromkeys(args.only or ())], "clone": args.vm}
    fields |= {"power_cut": args.power_cut, "speed": args.speed, "clean": args.clean}
    with TaskRunner(args) as runner:
        try:
            task = _run(args, runner, {key: value for key, value in fields.items() if value})
        except KeyboardInterrupt:
            runner.progress.close()
            print("novacron: ending the test; the node finishes that by itself", file=sys.stderr)
            if args.power_cut:
                print(f"novacron: if {args.power_cut} is off, switch it on", file=sys.stderr)
            if not args.clean:
                _run(args, runner, {"clean": True})
            return exits.INTERRUPTED
    if task["state"] != "done":
        print_result(args, task, ())
        raise task_error(task)
    result = cast("responses.ClusterTestResult", task["result"])
    report = cast("responses.TaskReport", worded(task)["report"])
    print_result(args, task, lambda: format_report(report, terminal_width()))
    if args.report:
        from novacron.cli.cluster.self_test_report import shareable_report

        _write_report(args.report, as_json(shareable_report(result)) + "\n")
    if result["failed"] and is_silent(args):
        raise task_error(task)
    return EXIT_FAILED if result["failed"] else 0


def _run(args: argparse.Namespace, runner: TaskRunner, body: dict[str, Any]) -> responses.Task:
    shown = ""

    def show_step(task: responses.Task) -> None:
        nonlocal shown
        text = task["progress"]["text"]
        # A power cut's steps are instructions, without which the test cannot continue.
        if text and text != shown and (args.power_cut or not is_silent(args)):
            runner.progress.close()
            print(cell(text[0].upper() + text[1:]), file=sys.stderr, flush=True)
        shown = text

    return runner.wait_for(_start(runner, body), show_step)


def _start(runner: TaskRunner, body: dict[str, Any]) -> responses.Task:
    try:
        task: responses.Task = runner.client.post("cluster/test", body)["task"]
    except NodeRefusedError as exc:
        # The command line has checked both, so only a node that lacks them calls them invalid.
        if not re.search(r"body\.(speed|only\.\d+)\b", str(exc)):
            raise
        raise TaskFailedError(
            f"the node at {runner.client.address} cannot run this test",
            why="it runs an earlier release, which has neither --speed nor the part growth",
            remedy="upgrade the node, or run the command on an upgraded voter",
        ) from exc
    return task


def _write_report(path: Path, text: str | None) -> None:
    """Without a *text*, empty the file before the test: no older report may pass for this one."""
    try:
        with rights.as_writer(path):
            existed = path.exists()
            path.write_text(text or "")
            if text is None and not existed:
                path.unlink()
    except OSError as exc:
        raise TaskFailedError(
            f"cannot write the report to {path}",
            why=exc.strerror or str(exc),
            remedy="choose another file with --report",
        ) from exc


COMMANDS = [
    Command(
        "test - Prove the cluster with real guests",
        "Boot guests on every host, grow one, migrate one under load, and try every pool, backup target and\nguest network, comparing contents. It works in a project of its own, leaves all other VMs alone, and\nremoves what it made, also after a crash. Run it on a voter that has the package\nnovacron-test-guest.",
        {
            "sudo novacron cluster test": "before production, and after changing hardware",
            "novacron cluster test --only networks": "after repairing a switch",
            "novacron cluster test --report result.json": "to share the result",
            "novacron cluster test --speed": "how much of its host's speed a guest gets",
            "novacron cluster test --vm dc1": "try a clone of your own VM",
            "novacron cluster test --power-cut node-c": "be guided through a real fail-over",
        },
        run_cluster_test,
        one_of(
            option(
                "--only PARTS",
                f"run only these: {', '.join(PARTS)}",
                type=_parse_parts,
                action="extend",
            ),
            option(
                "--vm NAME",
                "instead, boot, migrate and restore a clone of this VM that has no NIC",
                type=_parse_name,
            ),
            option(
                "--power-cut NODE",
                "instead, test a fail-over: you cut the power of this empty host",
                type=_parse_name,
            ),
            flag(
                "--speed", "instead, run the same loads in guests and on their hosts, and compare"
            ),
            flag("--clean", "end a running test, and remove what tests have left"),
        ),
        option("--report FILE", "also write the result without names and addresses", type=Path),
        QUIET,
        exit_codes={"1": "a check failed, or the test could not run"},
        reach=CONNECTED_NODE,
    )
]
