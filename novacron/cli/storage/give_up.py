"""``novacron pool give-up``: write off a pool that is gone for good."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.cli.calls import quote_segment
from novacron.cli.client import client_for
from novacron.cli.command import Command
from novacron.cli.losses import losses_of
from novacron.cli.options import YES, argument, flag
from novacron.cli.output.plans import merged, plan_lines
from novacron.cli.output.result import can_ask, confirmed, is_silent, print_note, print_result
from novacron.cli.output.tables import cell, table
from novacron.errors import VmConflictError

if TYPE_CHECKING:
    from novacron import responses


_DELETIONS = {
    "vm": "vm delete {vm}",
    "disk": "vm disk remove {vm} {name}",
    "iso": "vm disk remove {vm} {name}",
    "snapshot": "vm snapshots {vm} --delete {name}",
    "image": "image delete {name} --node {node}",
    "trash": "trash purge {name}",
    "copy": "site discard {name}",
}


def give_up_pool(args: argparse.Namespace) -> int:
    client, path = client_for(args), f"pools/{quote_segment(args.pool)}/give-up"
    reports: list[responses.PoolLosses] = [client.post(path, {"dry_run": True})]
    others = [] if args.at_node else reports[0]["other_nodes"]
    paths = [path, *(f"nodes/{quote_segment(node)}/{path}" for node in others)]
    # Every node agrees before the first one gives up.
    reports += [client.post(one, {"dry_run": True}) for one in paths[1:]]
    plan = merged(filter(None, (one.get("plan") for one in reports)))
    beyond_table = [one for one in plan["effects"] if one["outcome"] != "destroys"]
    losses = [_format_losses(reports), *plan_lines({**plan, "effects": beyond_table})]
    if args.dry_run:
        return print_result(args, {"nodes": reports}, losses)
    print_note(args, losses)
    if not is_silent(args):
        losses_of(args).note_shown(plan_lines(plan))
    sys.stdout.flush()
    if not args.yes:
        _confirm(args)
    # The first node last, so that after a failure the same command finds the others again.
    reports = [client.post(one, {}) for one in reversed(paths)][::-1]
    nodes = ", ".join(one["node"] for one in reports)
    return print_result(args, {"nodes": reports}, cell(f"gave up pool {args.pool} on {nodes}"))


def _format_losses(reports: Sequence[responses.PoolLosses]) -> str:
    rows, images = [], set()
    for report in reports:
        lost_vms = {one["vm"] for one in report["losses"] if one["kind"] == "vm"}
        for one in report["losses"]:
            if one["kind"] == "image":
                # Several nodes report only on a shared pool, where one deletion serves them all.
                if one["name"] in images:
                    continue
                images.add(one["name"])
            with_vm = one["vm"] in lost_vms and one["kind"] != "trash"
            command = _DELETIONS["vm" if with_vm else one["kind"]].format(
                **one, node=report["node"]
            )
            rows.append(
                [report["node"], one["vm"], one["kind"], one["name"], f"novacron {command}"]
            )
    if not rows:
        return cell(f"nothing is recorded in pool {reports[0]['pool']}")
    return table(("node", "vm", "lost", "name", "delete with"), rows)


def _confirm(args: argparse.Namespace) -> None:
    what = f"pool {args.pool} was not given up"
    if not can_ask(args):
        raise VmConflictError(what, why="no confirmation prompt is possible", remedy="add --yes")
    if not confirmed(f"Give up pool {cell(args.pool)}?"):
        raise VmConflictError(what, why="cancelled at the prompt")


COMMANDS = [
    Command(
        "give-up - Give up a pool that is gone for good",
        "Stop waiting for a pool that is absent or no longer configured, so that its VMs, disks, snapshots,\nimages and trash entries can be deleted. This lists them first, and deletes nothing itself. Without\n--node, a shared pool is given up on all nodes that have it. `pool accept` undoes it.",
        {
            "novacron pool give-up old --dry-run": "list what was in the pool",
            "novacron pool give-up old": "ask, then give it up",
        },
        give_up_pool,
        argument("POOL", "storage pool name"),
        flag("--dry-run", "only list what would be lost"),
        YES,
    )
]
