"""``novacron vm place``, and the display of placement decisions."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from novacron.cli.calls import quote_segment
from novacron.cli.client import client_for
from novacron.cli.command import Command
from novacron.cli.dry_runs import plan_or_unknown, print_refusals
from novacron.cli.options import TASK, flag
from novacron.cli.output.plans import plan_lines
from novacron.cli.output.progress import format_seconds, format_size
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.task_progress import EXIT_FAILED, TaskRunner
from novacron.cli.vm.arguments import VM
from novacron.cli.vm.migrate import format_migration

if TYPE_CHECKING:
    from novacron import responses

_UNKNOWN_DISTANCE_SECONDS = 1e5  # From this distance on, the latency to the node is unknown.


def migrate_vm_to_best_node(args: argparse.Namespace) -> int:
    path = f"vms/{quote_segment(args.name)}"
    client = client_for(args)
    placement: responses.Placement = client.get(f"{path}/place")
    if placement["node"] is None:
        return show_placement(args, placement)
    vm: responses.Vm = client.get(path)
    if placement["node"] == vm["node"]:
        if args.dry_run:
            return show_placement(args, placement)
        stays = f"{cell(placement['vm'])} stays on {cell(placement['node'])}"
        return print_result(args, placement, f"{stays}: {deciding_reason(placement)}")
    body = {"to": placement["candidates"][0]["node_id"]}
    if args.dry_run:
        plan = plan_or_unknown(client, "POST", f"{path}/migrate", body)
        return show_placement(args, placement, plan)
    with TaskRunner(args) as runner:
        return runner.run([lambda client: client.post(f"{path}/migrate", body)], format_migration)


def show_placement(
    args: argparse.Namespace, placement: responses.Placement, plan: responses.Plan | None = None
) -> int:
    """Print a placement decision and the *plan* for it; fail if no node is suitable."""
    print_result(
        args,
        placement if plan is None else {**placement, "plan": plan},
        lambda: [format_node_ranking(placement), *plan_lines(plan)],
        despite_quiet=True,
    )
    return print_refusals([plan] if plan else []) if placement["node"] else EXIT_FAILED


def format_node_ranking(placement: responses.Placement) -> str:
    candidates = placement["candidates"]
    by = list(candidates[0]["costs"]) if candidates else []
    has_loads = any(one.get("cpu_load") is not None for one in candidates)
    has_memory = any(one.get("memory_used") is not None for one in candidates)
    shares = ("full", *["cpu load"] * has_loads, *["memory used"] * has_memory)
    columns = ("node", *shares, *(_COLUMNS[name] for name in by if name in _COLUMNS), "why not")
    rows: list[list[str]] = [
        [
            one["node"],
            f"{one['share']:.0%}",
            *([_format_cpu_load(one)] if has_loads else []),
            *([_format_memory_used(one)] if has_memory else []),
            *(_format_placement_cost(name, one["costs"][name]) for name in by if name in _COLUMNS),
            "; ".join(f"possible, but {why}" for why in one.get("drawbacks", ())),
        ]
        for one in candidates
    ]
    blank = [""] * (len(columns) - 2)
    rows += [[one["node"], *blank, one["why"]] for one in placement["excluded"]]
    name, remedy = cell(placement["vm"]), placement.get("remedy")
    conclusion = (
        f"the best node for {name} is {cell(placement['node'])}: {deciding_reason(placement)}"
        if placement["node"]
        else "; ".join(filter(None, (f"no node can host {name}", remedy and cell(remedy))))
    )
    return f"{table(columns, rows, wrap_last=True)}\n\n{conclusion}"


_COLUMNS = {"distance": "latency", "fetching": "to fetch"}  # The others have their own columns.


def _format_cpu_load(candidate: responses.PlaceCandidate) -> str:
    return "unknown" if (load := candidate.get("cpu_load")) is None else f"{load:.0%}"


def _format_memory_used(candidate: responses.PlaceCandidate) -> str:
    return "unknown" if (used := candidate.get("memory_used")) is None else f"{used:.0%}"


def _describe_memory(best: responses.PlaceCandidate, second: responses.PlaceCandidate) -> str:
    """Say which part of the criterion memory counts against *second*."""
    other = cell(second["node"])
    if second["costs"].get("memory", 0) // 2 == best["costs"].get("memory", 0) // 2:
        return f"the VMs of {other} would be given more than its physical memory"
    used = f"{_format_memory_used(second)} in use with the VM, against {_format_memory_used(best)}"
    return f"{other} would be short of memory ({used})"


def _format_placement_cost(name: str, value: float) -> str:
    """Format one criterion of a node's ranking for a VM: bytes to fetch, or latency."""
    if name == "fetching":
        return format_size(value) if value else "nothing"
    if value >= _UNKNOWN_DISTANCE_SECONDS:
        return "unknown"
    return format_seconds(value) if value else "same node"


def deciding_reason(placement: responses.Placement) -> str:
    """Explain why the best node beat the runner-up, as the end of a sentence."""
    candidates = placement["candidates"]
    if len(candidates) < 2:
        return "no other node is suitable"
    best, second = candidates[:2]
    other = cell(second["node"])
    shares = f"{best['share']:.0%} full with the VM, {other} {second['share']:.0%}"
    loads = f" ({_format_cpu_load(second)} with the VM, against {_format_cpu_load(best)})"
    loads = "" if second.get("cpu_load") is None else loads
    return {
        "faults": f"{other} has a fault that would affect the VM",
        "cpu_flags": f"{other} lacks more of the VM's CPU flags",
        "distance": f"that node is closer to the related VMs than {other}",
        "memory": _describe_memory(best, second),
        "load": f"the CPUs of {other} are predicted to be busier{loads}",
        "lifetime": f"that node is expected to stay in use longer than {other}",
        "fullness": f"nodes are filled one at a time up to their limit ({shares})",
        "fetching": f"{other} would have to fetch more data",
    }.get(placement["decided_by"] or "", f"{other} is equally good, but sorts later by name")


COMMANDS = [
    Command(
        "place - Migrate a VM to the best node for it",
        "Migrate a VM to the best node for it, unless it is already there. With --dry-run, rank all nodes\nand show the deciding criterion and why nodes are excluded.",
        {
            "novacron vm place db --dry-run": "show the best node and why",
            "novacron vm place db": "migrate the VM there",
        },
        migrate_vm_to_best_node,
        VM,
        flag("--dry-run", "rank the nodes without migrating"),
        TASK,
    )
]
