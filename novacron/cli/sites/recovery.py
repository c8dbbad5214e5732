"""``novacron site test``, ``switch`` and ``promote``."""

from __future__ import annotations

import argparse
from functools import partial
from typing import TYPE_CHECKING, cast

from novacron.cli.calls import Start
from novacron.cli.command import Command
from novacron.cli.options import argument, flag, option, together
from novacron.cli.output.plans import plan_lines
from novacron.cli.output.tables import cell, table
from novacron.cli.stored import ArgumentError, parse_duration
from novacron.cli.times import format_time, parse_time
from novacron.cli.vm.arguments import drop_unset, parse_tags
from novacron.cli.vm.site_maps import as_map, parse_pairs

if TYPE_CHECKING:
    from novacron import responses


def _body(args: argparse.Namespace) -> dict[str, object]:
    tags = [tag for some in args.tags or () for tag in some]
    if not (args.vms or tags or args.all):
        raise ArgumentError(
            "nothing is selected", remedy="name VMs or a project, or use --tag or --all"
        )
    given = vars(args)
    options = {name: given.get(name) for name in ("at", "force", "timeout_seconds", "dry_run")}
    selection = {"vms": args.vms, "tags": tags, "all": args.all, "site": given.get("source_site")}
    maps = {
        "pool_map": as_map(given.get("map_pool"), "--map-pool"),
        "network_map": as_map(given.get("map_network"), "--map-network"),
    }
    return drop_unset(selection | options | maps)


def _describe(args: argparse.Namespace, task: responses.Task) -> str:
    result = cast("responses.SiteRecoveryResult", task["result"])
    is_plan = result["dry_run"]
    rows = [
        [
            vm["name"],
            vm["node"],
            format_time(vm["copied_at"], precise=True),
            _state(vm, task, is_plan),
        ]
        for vm in result["vms"]
    ]
    lines = [table(["vm", "node", "copy of", "result"], rows)]
    lines += [
        cell(f"{vm['name']}: {vm['why']}") for vm in result["vms"] if vm["state"] == "skipped"
    ]
    lines += [cell(f"{vm['name']}: {note}") for vm in result["vms"] for note in vm["notes"]]
    lines += map(cell, result["notes"])
    if is_plan:
        plan = cast("responses.Planned", task).get("plan")
        lines += [
            *(line for line in plan_lines(plan) if line not in lines),
            "dry run: nothing was changed",
        ]
    return "\n".join(lines)


def _state(vm: responses.SiteVmOutcome, task: responses.Task, is_plan: bool) -> str:
    state = vm["state"]
    if state == "passed":
        return f"answered after {vm['seconds']} s"
    if state == "skipped" or not is_plan:
        return state
    started = "would boot" if task["kind"] == "site.test" else "would run"
    return {"running": started, "stopped": "would stay stopped", "failed": "would fail"}[state]


_SELECTION = together(
    argument("NAME", "a VM, or a project for all its VMs", dest="vms", nargs="*"),
    option(
        "--tag TAG",
        "the VMs with this tag; repeatable",
        dest="tags",
        action="append",
        type=parse_tags,
    ),
    flag("--all", "all VMs"),
    flag("--dry-run", "check everything and show the plan, but change nothing"),
)
_OF_COPIES = together(
    option("--from SITE", "only the copies that this site has sent", dest="source_site"),
    option(
        "--at TIME", "the last round up to then: 08:00, 2h (default: the latest)", type=parse_time
    ),
    *(
        option(
            f"--map-{kind} THERE=HERE",
            f"this site's {kind} for one of the other site's; repeatable",
            action="extend",
            type=partial(parse_pairs, form="THERE=HERE"),
        )
        for kind in ("pool", "network")
    ),
)

COMMANDS = (
    Command(
        "test - Boot copies in isolation, and report",
        "Run it at the site that holds the copies. It checks what a promotion would check, boots "
        "the copies in start order on isolated networks, waits for each guest's agent or "
        "--ready port, and removes everything again. Rounds continue meanwhile.",
        {
            "novacron site test shop": "all copies of the project shop",
            "novacron site test db --at 2h": "the VM db as it was two hours ago",
        },
        Start("POST /site-copies/test", _describe, _body),
        _SELECTION,
        _OF_COPIES,
        option(
            "--timeout DURATION",
            "how long to wait for each guest (default: 10m)",
            dest="timeout_seconds",
            type=parse_duration,
        ),
    ),
    Command(
        "switch - Move VMs to another site, losing no write",
        "Run it at the site that runs the VMs. After a check it shuts them down, sends a last "
        "round, and has the other site start them. Either all VMs move, or all stay and start "
        "again. Their protection then reverses, and the same command there brings them back.",
        {
            "novacron site switch --tag prod --to dr --dry-run": "shows what would be in the way",
            "novacron site switch --tag prod --to dr": "",
        },
        Start("POST /sites/{site}/switch", _describe, _body),
        _SELECTION,
        option("--to SITE", "the site that is to run the VMs", dest="site", required=True),
        option(
            "--timeout DURATION",
            "how long each guest has to shut down (default: 5m)",
            dest="timeout_seconds",
            type=parse_duration,
        ),
        flag("--force", "power off a guest that does not shut down in time"),
    ),
    Command(
        "promote - Run a lost site's VMs here",
        "Run it at the site that holds the copies, once the other site is off or cut off from its "
        "clients. What the VMs wrote after their last round is missing. When the other site hears "
        "of the promotion, it powers its VMs off and moves them to the trash. A VM that was "
        "deleted, is no longer protected, or is at a third site is left out unless you name it.",
        {
            "novacron site promote --tag prod": "",
            "novacron site promote db --at 03:00 --force": "goes back to before an attack",
            "novacron site promote web --map-network lan=dr-lan": "",
        },
        Start("POST /site-copies/promote", _describe, _body),
        _SELECTION,
        _OF_COPIES,
        flag("--force", "promote although the other site answers, or a third has a named VM"),
    ),
)
