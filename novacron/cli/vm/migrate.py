"""``novacron vm migrate``: machines to another node, running or not."""

from __future__ import annotations

import argparse
import time
from collections.abc import Mapping
from functools import partial
from typing import Any

from novacron.cli.actions import add_node_action, add_task_options, part
from novacron.cli.client import NodeClient, client_for
from novacron.cli.dwcp.transfer_arguments import rate
from novacron.cli.output.progress import seconds, size, span
from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import ENDED, FAILED, Task, Work
from novacron.cli.times import coming
from novacron.text import seconds as seconds_of


def register(actions: Subparsers) -> None:
    migrate = add_node_action(
        actions,
        "migrate",
        migrate_vms,
        "move virtual machines to another node",
        "Move virtual machines to another node of the cluster, with their disks. Those that run go on\n"
        "running: they stand still for a moment while they change over. What fails leaves them where\n"
        "they are.",
        [
            ("novacron vm migrate web --to node-b", "while it runs"),
            (
                "novacron vm migrate web --to node-b --dry-run",
                "whether it fits, and how long it takes",
            ),
            ("novacron vm migrate web --to node-b --by 18:00", "others on the link make room"),
            ("novacron vm migrate web --cancel", "leave it where it is"),
        ],
    )
    migrate.add_argument("names", nargs="+", metavar="NAME", help="the machines")
    migrate.add_argument("--to", metavar="NODE", help="the other node: its name, id or address")
    migrate.add_argument(
        "--offline", action="store_true", help="shut running ones down, and start them there"
    )
    migrate.add_argument(
        "--max-downtime",
        type=standstill,
        default=None,
        metavar="TIME",
        help="how long they may stand still: 100ms, 1s (default: 300ms)",
    )
    migrate.add_argument(
        "--limit",
        type=rate,
        default=None,
        metavar="RATE",
        help="most for their memory: 1G, 800Mbit",
    )
    migrate.add_argument(
        "--by",
        type=coming,
        metavar="TIME",
        help="when they are to be there: 18:00, 10m; others on the link make room",
    )
    migrate.add_argument(
        "--floor",
        type=rate,
        metavar="RATE",
        help="what others on the link leave to each at least: 20M, 200Mbit",
    )
    migrate.add_argument("--dry-run", action="store_true", help="say what would be done, and end")
    migrate.add_argument("--cancel", action="store_true", help="end a move that is under way")
    add_task_options(migrate)


def standstill(text: str) -> float:
    """Seconds of ``100ms`` or ``1.5s``; for argparse."""
    found = seconds_of(text.strip())
    if found is None or not 0.001 <= found <= 60:
        raise argparse.ArgumentTypeError("write 100ms or 1.5s; at most 60s")
    return found


def migrate_vms(args: argparse.Namespace) -> int:
    if args.cancel:
        return _cancel(args)
    if args.to is None:
        raise ArgumentError(
            "no node is named", remedy="give one with --to; `novacron nodes` lists them"
        )
    if args.limit and args.floor and args.floor > args.limit:
        raise ArgumentError("the floor is above the limit", remedy="lower --floor or raise --limit")
    options = {"max_downtime": args.max_downtime, "limit_bps": args.limit, "floor_bps": args.floor}
    body = {"to": args.to, "offline": args.offline}
    body |= {name: value for name, value in options.items() if value is not None}
    if args.dry_run:
        return _plan(args, body)

    def start(name: str, client: NodeClient) -> Any:
        return client.post(f"vms/{part(name)}/migrate", body | _deadline(args))

    with Work(args) as work:
        return work.carry_out([partial(start, name) for name in args.names], moved, several=True)


def _deadline(args: argparse.Namespace) -> dict[str, float]:
    """From now: the node's clock may differ from this one."""
    return {} if args.by is None else {"deadline_seconds": max(0.001, args.by - time.time())}


def moved(task: Task) -> str:
    """Where a machine is, and what its move was like."""
    result = task["result"]
    text = (
        f"{cell(task['subject'])} is on {cell(result['node'])}, after {seconds(result['seconds'])}"
    )
    if "downtime_seconds" in result:
        text += f"; it stood still for {result['downtime_seconds'] * 1000:.0f} ms"
    if "promise" in result:
        text += f"\n  {_came(result['promise'])}"
    return text


def _came(promise: Mapping[str, Any]) -> str:
    parts = []
    if promise["seconds_low"] is not None:
        word = "promised" if promise["promised"] else "not promised, but expected"
        parts.append(f"{word} in {span(promise['seconds_low'], promise['seconds_high'])}")
    if (early := promise["early_seconds"]) is not None:
        parts.append(f"{seconds(abs(early))} {'before' if early >= 0 else 'AFTER'} its deadline")
    if promise["floor_bps"]:
        parts.append(
            f"{size(promise['rate_bps'])}/s, with a floor of {size(promise['floor_bps'])}/s"
        )
    return "; ".join(parts)


def _plan(args: argparse.Namespace, body: dict[str, Any]) -> int:
    client = client_for(args)
    plans = [
        client.post(f"vms/{part(name)}/migrate/plan", body | _deadline(args)) for name in args.names
    ]
    if args.json:
        print(as_json({"plans": plans}))
        return 0
    for plan in plans:
        _show(plan)
    return 0 if all(plan["fits"] for plan in plans) else FAILED


def _show(plan: Mapping[str, Any]) -> None:
    how = "while it runs" if plan["live"] else "stopped"
    verb = "can" if plan["fits"] else "cannot"
    text = f"{cell(plan['vm'])} {verb} go to {cell(plan['node'])} {how}"
    if plan["seconds"] is not None:
        if plan.get("seconds_low") is None:  # a node of an older release
            text += f", in about {seconds(plan['seconds'])}"
        else:
            text += f", in {span(plan['seconds_low'], plan['seconds_high'])}"
        if plan["live"]:
            text += f", and would stand still for about {seconds(plan['downtime_seconds'])}"
    print(text)
    parts = {"disks": plan["disk_bytes"], "memory": plan["memory_bytes"]}
    parts |= {"snapshots": plan["snapshot_bytes"], "images": plan["image_bytes"]}
    sent = ", ".join(f"{size(count)} of {name}" for name, count in parts.items() if count)
    rows = [(check["part"], _checked(check)) for check in plan["checks"]]
    rows.append(("to send", sent or "nothing"))
    if plan["link_bytes_per_second"] is not None:
        link = f"{size(plan['link_bytes_per_second'])}/s"
        if "link_predicted" in plan:
            link += ", predicted" if plan["link_predicted"] else ", tried for a moment"
        if plan["live"]:
            link += f"; the guest writes {size(plan['written_bytes_per_second'])}/s to its memory"
            if plan["seconds"] is None:
                link += ": it will be slowed down until that fits, or stay here"
        rows.append(("link", link))
    if plan.get("promised") is not None:
        said = (
            "yes, also if the link is slow"
            if plan["promised"]
            else "NO, the link may not give that"
        )
        rows.append(("promised", said))
    for name, said in rows:
        print(f"  {cell(name):<10} {cell(said)}")


def _checked(check: Mapping[str, Any]) -> str:
    if check["fits"]:
        return str(check["text"])
    why = f": {check['why']}" if check["why"] else ""
    remedy = f" ({check['remedy']})" if check["remedy"] else ""
    return f"NO, {check['what']}{why}{remedy}"


def _moves(task: Task, vm: Any) -> bool:
    moves = task["kind"] == "vm.migrate" and task["state"] not in ENDED
    return moves and bool(task["subject"] == vm["name"])


def _cancel(args: argparse.Namespace) -> int:
    client = client_for(args)
    vms = {name: client.get(f"vms/{part(name)}", "") for name in args.names}
    cancelled = []
    for name, vm in vms.items():
        # The task is where the machine is.
        where = f"nodes/{part(vm['node'])}/" if vm.get("node") else ""
        active = client.get(f"{where}tasks?state=active")["tasks"]
        task = next((task for task in active if _moves(task, vm)), None)
        if task is None:
            raise ArgumentError(f"{name} is not on its way anywhere")
        cancelled.append(client.post(f"tasks/{part(task['id'])}/cancel", None))
        if not args.json and not args.quiet:
            place = f"on {cell(vm['node'])}" if vm.get("node") else "here"
            print(f"{cell(vm['name'])} stays {place}")
    if args.json:
        print(as_json({"tasks": cancelled}))
    return 0
