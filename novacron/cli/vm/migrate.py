"""``novacron vm migrate``: live and offline migration of VMs to another node."""

from __future__ import annotations

import argparse
import time
from collections.abc import Mapping
from functools import partial
from typing import Any

from novacron.cli.actions import add_node_action, add_task_options, quote_segment
from novacron.cli.client import NodeClient, client_for
from novacron.cli.dwcp.transfer_arguments import parse_rate
from novacron.cli.output.progress import format_estimate, format_seconds, format_size
from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.task_progress import ENDED, EXIT_FAILED, Task, TaskRunner
from novacron.cli.times import parse_future_time
from novacron.parsing.text import parse_duration as seconds_of


def register(actions: Subparsers) -> None:
    """Add the ``vm migrate`` action to the parser."""
    migrate = add_node_action(
        actions,
        "migrate",
        migrate_vms,
        "Migrate VMs to another node",
        "Migrate VMs and their disks to another node. Running VMs are migrated live, with a brief\ndowntime at the switch-over. If a migration fails, the VM stays on its source node.",
        [
            ("novacron vm migrate web --to node-b", ""),
            ("novacron vm migrate web --to node-b --dry-run", "check and estimate the duration"),
            ("novacron vm migrate web --to node-b --by 18:00", "throttle others to finish by then"),
            ("novacron vm migrate web --cancel", ""),
        ],
    )
    migrate.add_argument("names", nargs="+", metavar="NAME", help="VM names")
    migrate.add_argument("--to", metavar="NODE", help="destination node: name, id or address")
    migrate.add_argument(
        "--offline", action="store_true", help="shut the VM down, migrate it, and start it again"
    )
    migrate.add_argument(
        "--max-downtime",
        type=parse_downtime,
        default=None,
        metavar="TIME",
        help="maximum downtime: 100ms, 1s (default: 300ms)",
    )
    migrate.add_argument(
        "--limit",
        type=parse_rate,
        default=None,
        metavar="RATE",
        help="rate limit for copying memory: 1G, 800Mbit",
    )
    migrate.add_argument(
        "--by",
        type=parse_future_time,
        metavar="TIME",
        help="deadline: 18:00, 10m; other traffic on the link is throttled to meet it",
    )
    migrate.add_argument(
        "--floor",
        type=parse_rate,
        metavar="RATE",
        help="minimum bandwidth to reserve for each migration: 20M, 200Mbit",
    )
    migrate.add_argument("--dry-run", action="store_true", help="show the plan without migrating")
    migrate.add_argument("--cancel", action="store_true", help="cancel a running migration")
    add_task_options(migrate)


def parse_downtime(text: str) -> float:
    """Parse a maximum downtime such as ``100ms`` or ``1.5s`` into seconds."""
    found = seconds_of(text.strip())
    if found is None or not 0.001 <= found <= 60:
        raise argparse.ArgumentTypeError("expected a time from 1ms to 60s, such as 100ms or 1.5s")
    return found


def migrate_vms(args: argparse.Namespace) -> int:
    if args.cancel:
        return _cancel_migrations(args)
    if args.to is None:
        raise ArgumentError(
            "no destination node given", remedy="add --to NODE; `novacron nodes` lists the nodes"
        )
    if args.limit and args.floor and args.floor > args.limit:
        raise ArgumentError("--floor exceeds --limit", remedy="lower --floor or raise --limit")
    options = {"max_downtime": args.max_downtime, "limit_bps": args.limit, "floor_bps": args.floor}
    body = {"to": args.to, "offline": args.offline}
    body |= {name: value for name, value in options.items() if value is not None}
    if args.dry_run:
        return _plan_migrations_dry_run(args, body)

    def request_migration(name: str, client: NodeClient) -> Any:
        return client.post(f"vms/{quote_segment(name)}/migrate", body | _deadline_field(args))

    with TaskRunner(args) as runner:
        return runner.run(
            [partial(request_migration, name) for name in args.names],
            format_migration,
            several=True,
        )


def _deadline_field(args: argparse.Namespace) -> dict[str, float]:
    """Return ``--by`` as a relative request field, since the node's clock may differ."""
    return {} if args.by is None else {"deadline_seconds": max(0.001, args.by - time.time())}


def format_migration(task: Task) -> str:
    """Format a finished migration: destination, duration and downtime."""
    result = task["result"]
    text = f"migrated {cell(task['subject'])} to {cell(result['node'])} in {format_seconds(result['seconds'])}"
    if "downtime_seconds" in result:
        text += f"; downtime {result['downtime_seconds'] * 1000:.0f} ms"
    if "promise" in result:
        text += f"\n  {_format_migration_deadline_result(result['promise'])}"
    return text


def _format_migration_deadline_result(promise: Mapping[str, Any]) -> str:
    """Format how a finished migration compared with its deadline and minimum rate."""
    parts = []
    if promise["seconds_low"] is not None:
        word = "guaranteed" if promise["promised"] else "not guaranteed, but expected"
        parts.append(
            f"{word} in {format_estimate(promise['seconds_low'], promise['seconds_high'])}"
        )
    if (early := promise["early_seconds"]) is not None:
        parts.append(
            f"{format_seconds(abs(early))} {'before' if early >= 0 else 'AFTER'} the deadline"
        )
    if promise["floor_bps"]:
        parts.append(
            f"{format_size(promise['rate_bps'])}/s, with a floor of {format_size(promise['floor_bps'])}/s"
        )
    return "; ".join(parts)


def _plan_migrations_dry_run(args: argparse.Namespace, body: dict[str, Any]) -> int:
    client = client_for(args)
    plans = [
        client.post(f"vms/{quote_segment(name)}/migrate/plan", body | _deadline_field(args))
        for name in args.names
    ]
    if args.json:
        print(as_json({"plans": plans}))
        return 0
    for plan in plans:
        _print_migration_plan(plan)
    return 0 if all(plan["fits"] for plan in plans) else EXIT_FAILED


def _print_migration_plan(plan: Mapping[str, Any]) -> None:
    how = "live" if plan["live"] else "offline"
    verb = "can" if plan["fits"] else "cannot"
    text = f"{cell(plan['vm'])} {verb} migrate {how} to {cell(plan['node'])}"
    if plan["seconds"] is not None:
        if plan.get("seconds_low") is None:  # a node of an older release
            text += f", in about {format_seconds(plan['seconds'])}"
        else:
            text += f", in {format_estimate(plan['seconds_low'], plan['seconds_high'])}"
        if plan["live"]:
            text += f", with a downtime of about {format_seconds(plan['downtime_seconds'])}"
    print(text)
    parts = {"disks": plan["disk_bytes"], "memory": plan["memory_bytes"]}
    parts |= {"snapshots": plan["snapshot_bytes"], "images": plan["image_bytes"]}
    sent = ", ".join(f"{format_size(count)} of {name}" for name, count in parts.items() if count)
    rows = [(check["part"], _format_migration_precheck(check)) for check in plan["checks"]]
    rows.append(("to send", sent or "nothing"))
    if plan["link_bytes_per_second"] is not None:
        link = f"{format_size(plan['link_bytes_per_second'])}/s"
        if "link_predicted" in plan:
            link += ", predicted" if plan["link_predicted"] else ", briefly measured"
        if plan["live"]:
            link += f"; the guest writes {format_size(plan['written_bytes_per_second'])}/s to its memory"
            if plan["seconds"] is None:
                link += ": the guest will be throttled until the migration converges, or stay here"
        rows.append(("link", link))
    if plan.get("promised") is not None:
        verdict = (
            "yes, even if the link is slow" if plan["promised"] else "NO, link may be too slow"
        )
        rows.append(("guaranteed", verdict))
    for name, detail in rows:
        print(f"  {cell(name):<10} {cell(detail)}")


def _format_migration_precheck(check: Mapping[str, Any]) -> str:
    if check["fits"]:
        return str(check["text"])
    why = f": {check['why']}" if check["why"] else ""
    remedy = f" ({check['remedy']})" if check["remedy"] else ""
    return f"NO, {check['what']}{why}{remedy}"


def _is_active_migration_of(task: Task, vm: Any) -> bool:
    is_active = task["kind"] == "vm.migrate" and task["state"] not in ENDED
    return is_active and bool(task["subject"] == vm["name"])


def _cancel_migrations(args: argparse.Namespace) -> int:
    client = client_for(args)
    vms = {name: client.get(f"vms/{quote_segment(name)}", "") for name in args.names}
    cancelled = []
    for name, vm in vms.items():
        # The task runs on the VM's node.
        where = f"nodes/{quote_segment(vm['node'])}/" if vm.get("node") else ""
        active = client.get(f"{where}tasks?state=active")["tasks"]
        task = next((task for task in active if _is_active_migration_of(task, vm)), None)
        if task is None:
            raise ArgumentError(f"{name} is not being migrated")
        cancelled.append(client.post(f"tasks/{quote_segment(task['id'])}/cancel", None))
        if not args.json and not args.quiet:
            place = f"on {cell(vm['node'])}" if vm.get("node") else "here"
            print(f"migration cancelled; {cell(vm['name'])} stays {place}")
    if args.json:
        print(as_json({"tasks": cancelled}))
    return 0
