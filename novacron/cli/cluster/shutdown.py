"""``novacron cluster shutdown``: shut down all guests, then stop all nodes."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from novacron.cli.client import NodeClient, client_for
from novacron.cli.client_errors import NodeNotRunningError, NodeUnreachableError
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.options import TASK, YES, flag, one_of, option
from novacron.cli.output.result import can_ask, confirmed, print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.stored import parse_duration
from novacron.cli.task_progress import (
    EXIT_FAILED,
    SHORT_ID_LENGTH,
    TaskFailedError,
    TaskRunner,
    task_error,
)
from novacron.errors import ApiError, VmConflictError
from novacron.pacing.timeouts import hang_timeout
from novacron.system import exits

if TYPE_CHECKING:
    from novacron import responses


STOP_SECONDS = hang_timeout(60.0)
POLL_SECONDS = 0.25


def shut_down_cluster(args: argparse.Namespace) -> int:
    if args.cancel:
        return _cancel(args)
    if args.dry_run or not args.yes:
        plan: responses.ShutdownPlan = client_for(args).post("cluster/shutdown/plan", {})
        is_refused = bool(plan["unreachable"]) and not args.skip_unreachable
        if args.dry_run:
            print_result(args, plan, _format_plan(plan))
            return EXIT_FAILED if is_refused else 0
        _confirm(args, plan)
    body = {"timeout": args.timeout, "force": args.force, "skip_unreachable": args.skip_unreachable}
    with TaskRunner(args) as runner:
        task: responses.Task = runner.client.post("cluster/shutdown", body)["task"]
        if args.no_wait:
            return print_result(args, task, task["id"])
        try:
            task = runner.wait_for(task)
        except KeyboardInterrupt:
            runner.progress.close()
            id = task["id"][:SHORT_ID_LENGTH]
            hint = f"follow it with `novacron task watch {id}`, or go back with `novacron cluster shutdown --cancel`"
            print(f"novacron: the shutdown continues; {hint}", file=sys.stderr)
            return exits.INTERRUPTED
        return _report(args, runner.client, task)


def _confirm(args: argparse.Namespace, plan: responses.ShutdownPlan) -> None:
    what = "the cluster was not shut down"
    if not can_ask(args):
        raise VmConflictError(what, why="no confirmation prompt is possible", remedy="add --yes")
    if not confirmed(f"{_format_plan(plan)}\nShut down the cluster?"):
        raise VmConflictError(what, why="cancelled at the prompt")


def _report(args: argparse.Namespace, client: NodeClient, task: responses.Task) -> int:
    """Print how each guest has ended and which nodes have stopped. Raises TaskFailedError."""
    if task["state"] != "done":
        print_result(args, task, ())
        raise task_error(task)
    result = cast("responses.ShutdownResult", task["result"])
    stopped, failed = list(result["nodes"]), list(result["failed"])
    if stopped and not _wait_until_stopped(client):
        failed.append(f"{stopped.pop()}: it has not stopped within {STOP_SECONDS:g} s")
    rows = [
        [vm["name"], vm["node"], vm["result"].replace("_", " "), vm["why"]] for vm in result["vms"]
    ]
    lines = [table(("vm", "node", "result", "reason"), rows, wrap_last=True)] if rows else []
    lines += _format_left_out(result["unreachable"])
    if stopped:
        lines.append(f"Stopped {_names(stopped)}. Their hosts can be powered off.")
    print_result(args, task, "\n".join(lines))
    sys.stdout.flush()
    if failed:
        raise TaskFailedError(
            "some nodes have not stopped" if result["nodes"] else "no node was stopped",
            why="\n".join(map(cell, failed)),
            remedy="shut their hosts down, or run `novacron cluster shutdown --skip-unreachable` there"
            if result["nodes"]
            else "run the command again with a longer --timeout, with --force to power these guests off, or with --cancel to start the other VMs again",
        )
    return 0


def _wait_until_stopped(client: NodeClient) -> bool:
    """Return whether the connected node has closed its API in time."""
    deadline = time.monotonic() + STOP_SECONDS
    while time.monotonic() < deadline:
        try:
            client.get("tasks?state=active")
        except (NodeUnreachableError, NodeNotRunningError):
            return True
        except ApiError:
            pass  # A node refuses requests while it stops.
        time.sleep(POLL_SECONDS)
    return False


def _cancel(args: argparse.Namespace) -> int:
    response: responses.CancelledShutdown = client_for(args).post("cluster/shutdown/cancel", {})
    lines = [
        f"Cancelled the shutdown on {_names(response['nodes'])}; their VMs start again."
        if response["nodes"]
        else "No node that responds is shutting down."
    ]
    lines += [
        f"{cell(one['node'])} starts its VMs when the node is started: {cell(one['why'])}"
        for one in response["unreachable"]
    ]
    print_result(args, response, lines)
    return EXIT_FAILED if response["unreachable"] else 0


def _format_plan(plan: responses.ShutdownPlan) -> str:
    stays_off = "no: --autostart never"
    rows = [
        [vm["step"], vm["name"], vm["node"], stays_off if vm["autostart"] == "never" else "yes"]
        for vm in plan["vms"]
    ]
    lines = [table(("step", "vm", "node", "starts at boot"), rows) if rows else "No VM is running."]
    lines += _format_left_out(plan["unreachable"])
    return "\n".join([*lines, f"Then these nodes stop: {_names(plan['nodes'])}."])


def _format_left_out(nodes: Sequence[responses.NodeLeftOut]) -> list[str]:
    return [f"{cell(one['node'])} cannot take part: {cell(one['why'])}" for one in nodes]


def _names(names: Sequence[str]) -> str:
    return ", ".join(map(cell, sorted(names)))


COMMANDS = [
    Command(
        "shutdown - Shut down all guests, then stop all nodes",
        "Shut down the guests of all nodes, in parallel and in reverse order of --after, then stop the\nnodes. The hosts stay on. When a node starts again, its VMs start where they were. If a guest\ndoes not shut down, no node stops: run the command again, or go back with --cancel.",
        {
            "novacron cluster shutdown --dry-run": "show the order of the guests",
            "novacron cluster shutdown": "ask, then shut down",
            "novacron cluster shutdown --yes --force --skip-unreachable": "from a UPS script",
            "novacron cluster shutdown --cancel": "start the VMs again",
        },
        shut_down_cluster,
        one_of(
            flag("--dry-run", "show the plan and change nothing"),
            flag("--cancel", "end an unfinished shutdown and start its VMs again"),
        ),
        option(
            "-t --timeout TIME",
            "time for each guest: 90s, 5m (default: orchestration.shutdown_timeout)",
            type=parse_duration,
        ),
        flag("--force", "power off guests that do not shut down in time"),
        flag("--skip-unreachable", "leave out nodes that do not respond or run an older release"),
        YES,
        TASK,
        exit_codes={"1": "a guest is still running, or a node was not reached or did not stop"},
        reach=CONNECTED_NODE,
    )
]
