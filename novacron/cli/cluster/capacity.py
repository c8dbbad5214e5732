"""``novacron node``: what the node has room for, and whether new machines may come to it."""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.cli.actions import (
    add_group,
    add_node_action,
    add_quiet_option,
    add_shared_options,
    add_task_options,
    part,
)
from novacron.cli.client import client_for
from novacron.cli.cluster import stop_guests
from novacron.cli.output.progress import size, span
from novacron.cli.output.tables import as_json, cell, pairs, print_answer, table
from novacron.cli.stored import Subparsers
from novacron.cli.task_progress import FAILED, Task, Work
from novacron.cli.times import clock, coming


def register(subparsers: Subparsers) -> None:
    """Add ``node`` and its actions."""
    actions = add_group(
        subparsers,
        "node",
        "what a node has room for; keep new machines away",
        "What a node has room for, and whether new virtual machines may come to it. NODE is any of the\n"
        "cluster, as `novacron nodes` lists them; without it, it is the node of this host. Without an\n"
        "action it shows the capacity. `novacron status` says how the node is.",
        [
            ("novacron node cordon --reason 'new disks' --until 18:00", "no new machines"),
            ("novacron node drain node-b", "move its machines to other nodes"),
            ("novacron node remove node-c", "it is gone for good"),
        ],
    )
    capacity = add_node_action(
        actions,
        "capacity",
        show_capacity,
        "what the node has room for",
        "Show how much memory and how many processors the machines of this node may have together, how\n"
        "much of it is given away, and what runs them.",
        [("novacron node capacity --json", "for scripts")],
    )
    _add_node(capacity)
    cordon = add_node_action(
        actions,
        "cordon",
        cordon_node,
        "keep new virtual machines away",
        "Keep new virtual machines away, also over a restart of the node. Those that are there run on.",
        [
            ("novacron node cordon --reason 'new memory on Friday'", "shown to whoever tries"),
            ("novacron node cordon node-b --until 18:00", "ends by itself"),
        ],
    )
    _add_node(cordon)
    cordon.add_argument("--reason", default="", metavar="TEXT", help="why, for whoever tries")
    cordon.add_argument(
        "--until",
        type=coming,
        metavar="TIME",
        help="when it ends by itself: 18:00, 2h, 2026-12-24 18:00 (default: with `uncordon`)",
    )
    add_quiet_option(cordon)
    uncordon = add_node_action(
        actions,
        "uncordon",
        uncordon_node,
        "let new virtual machines come again",
        "Let new virtual machines come again.",
        [("novacron node uncordon", "after the work")],
    )
    _add_node(uncordon)
    add_quiet_option(uncordon)
    drain = add_node_action(
        actions,
        "drain",
        drain_node,
        "move all virtual machines to other nodes",
        "Move all virtual machines of this node to other ones, each to the node that is best for it,\n"
        "and keep new ones away. Those that run go on running. What cannot move stays, and is named.",
        [
            ("novacron node drain --dry-run", "where each would go"),
            ("novacron node drain --reason 'new memory'", "before work on this host"),
        ],
    )
    _add_node(drain)
    drain.add_argument("--to", metavar="NODE", help="all to this node")
    drain.add_argument("--reason", default="", metavar="TEXT", help="why, for whoever looks")
    drain.add_argument(
        "--for-shutdown",
        action="store_true",
        help="only those that run and have --on-host-shutdown migrate; they come back when the node "
        "starts again",
    )
    drain.add_argument("--dry-run", action="store_true", help="say what would be done, and end")
    add_task_options(drain)
    undrain = add_node_action(
        actions,
        "undrain",
        undrain_node,
        "have the virtual machines back",
        "Let virtual machines come again, and have those back that left when this node was drained.",
        [("novacron node undrain", "after the work")],
    )
    _add_node(undrain)
    add_task_options(undrain)
    remove = add_node_action(
        actions,
        "remove",
        remove_node,
        "remove a node that is gone for good",
        "Remove a node from the cluster, on all nodes. Its fail-over VMs restart elsewhere, and a spare node\n"
        "takes its vote: at once if you ask a voter, else after ten minutes. A node that still answers is\n"
        "refused: drain and stop it first.",
        [("novacron node remove node-c", "after its host has burnt")],
    )
    remove.add_argument("node", metavar="NODE", help="its name or id")
    add_quiet_option(remove)
    add_shared_options(actions, passed_on=False)
    stop_guests.register(actions)


def _add_node(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "node", nargs="?", metavar="NODE", help="its name or id (default: the node that is asked)"
    )


def _at(args: argparse.Namespace, path: str) -> str:
    """Where the node that is meant takes a call for *path*."""
    return f"nodes/{part(args.node)}/{path}" if args.node else path


def _name(args: argparse.Namespace) -> str:
    return cell(args.node) if args.node else "this node"


def remove_node(args: argparse.Namespace) -> int:
    answer = client_for(args).delete(f"cluster/nodes/{part(args.node)}")
    fates = answer.get("fates", [])
    left = "".join(f"{_fate(vm)}\n" for vm in fates)
    if others := sorted(set(answer["vms"]) - {vm["name"] for vm in fates}):
        left += f"VMs that have not failed over: {cell(others)}\n"
    text = (
        f"{cell(answer['name'])} is removed\n{left}"
        "It rejoins if it starts again. To prevent that: "
        f"novacron certificate revoke {cell(answer['node_id'])}"
    )
    return print_answer(args, answer, text)


def _fate(vm: Mapping[str, Any]) -> str:
    name = cell(vm["name"])
    if vm["fate"] == "lost":
        return f"{name} is lost with the node: {cell(vm['why'])}"
    if vm["fate"] == "restarts":
        return f"{name} fails over; `novacron vm list` shows where, or why it waits"
    return f"{name} can be recovered: novacron vm recover {name} --on NODE"


def drain_node(args: argparse.Namespace) -> int:
    body = {"to": args.to, "reason": args.reason}
    if args.for_shutdown:
        body["for_shutdown"] = True
    if args.dry_run:
        plan = client_for(args).post(_at(args, "node/drain/plan"), body)
        if args.json:
            print(as_json(plan))
        else:
            print(_planned(plan["moves"]))
        return 0 if all(move["node"] for move in plan["moves"]) else FAILED
    with Work(args) as work:
        return work.carry_out(
            [lambda client: client.post(_at(args, "node/drain"), body)],
            lambda task: f"{_name(args)} is drained: {_moved(task['result']['moved'])}",
        )


def _planned(moves: Sequence[Mapping[str, Any]]) -> str:
    if not moves:
        return "there is no virtual machine here"
    rows = [[move["vm"], move["node"] or "stays", _takes([move]), move["why"]] for move in moves]
    text = table(("vm", "to", "takes", "why"), rows, prose=True)
    going = [move for move in moves if move["node"]]
    total = _takes(going) if len(going) > 1 else None
    return f"{text}\nall of them: {total}" if total else text


def _takes(moves: Sequence[Mapping[str, Any]]) -> str | None:
    if any(move.get("seconds_high") is None for move in moves):
        return None
    return span(*(sum(move[end] for move in moves) for end in ("seconds_low", "seconds_high")))


def _moved(names: Sequence[str]) -> str:
    return f"moved {', '.join(map(cell, names))}" if names else "there was nothing to move"


def undrain_node(args: argparse.Namespace) -> int:
    def said(task: Task) -> str:
        return f"machines may come to {_name(args)}"

    with Work(args) as work:
        return work.carry_out([lambda client: client.post(_at(args, "node/undrain"), None)], said)


def cordon_node(args: argparse.Namespace) -> int:
    body = {"reason": args.reason} | ({"until": args.until} if args.until else {})
    answer = client_for(args).post(_at(args, "node/cordon"), body)
    undo = f"`novacron node uncordon{' ' + cell(args.node) if args.node else ''}`"
    ends = (
        f"that ends at {clock(args.until)}, or with {undo}" if args.until else f"{undo} ends that"
    )
    return print_answer(args, answer, f"no new virtual machines come to {_name(args)}; {ends}")


def uncordon_node(args: argparse.Namespace) -> int:
    answer = client_for(args).post(_at(args, "node/uncordon"), None)
    return print_answer(args, answer, f"virtual machines may come to {_name(args)}")


def show_capacity(args: argparse.Namespace) -> int:
    answer = client_for(args).get(_at(args, "node/capacity"), "")
    print(as_json(answer) if args.json else pairs(_readable(answer)))
    return 0


def _readable(found: Mapping[str, Any]) -> dict[str, str]:
    qemu = found["qemu"]
    why = f": {qemu['why']}" if qemu["why"] else ""
    shown = {
        "memory": f"{size(found['memory_committed_bytes'])} of {size(found['memory_limit_bytes'])} "
        f"given to machines (this host has {size(found['memory_bytes'])})",
        "processors": f"{found['cpus_committed']} of {found['cpus_limit']} given to machines "
        f"(this host has {found['cpus']})",
        "runs on": f"QEMU {qemu['version']} ({qemu['path']}), {qemu['accelerator']}{why}"
        if qemu["version"]
        else f"no QEMU{why}",
    }
    if found["cordoned"]:
        reason = f": {found['reason']}" if found["reason"] else ""
        until = f" until {clock(found['until'])}" if found.get("until") else ""
        shown["cordoned"] = f"no new machines{until}{reason}"
    return shown
