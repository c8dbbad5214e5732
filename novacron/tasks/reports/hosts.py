"""The reports of a drain, an undrain, a rebalancing and a cluster shutdown."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.parsing.text import format_count
from novacron.tasks.reports.parts import new_item, new_report, remark, some_of

if TYPE_CHECKING:
    from novacron import responses


def _migrated(verb: str, names: Sequence[str]) -> str:
    if not names:
        return "No VM was migrated."
    return f"{verb} {format_count(len(names), 'VM')}: {some_of(names)}."


def report_drain(result: responses.DrainResult) -> responses.TaskReport:
    moved = result.get("moved", [])
    gateways = [
        new_item(
            "warning" if one["why"] else "ok",
            f"gateway of {one['network']}",
            f"handed to {one['node']}" if one["node"] else "stayed",
            one["why"],
        )
        for one in result.get("gateways", ())
    ]
    vms = [new_item("ok", name, "migrated") for name in moved]
    return new_report(_migrated("Migrated", moved), [*vms, *gateways])


def report_undrain(result: responses.UndrainResult) -> responses.TaskReport:
    returned = result.get("returned", [])
    return new_report(
        _migrated("Migrated back", returned),
        [*(new_item("ok", name, "migrated back") for name in returned)],
    )


def report_rebalance(result: responses.RebalanceResult) -> responses.TaskReport:
    moves, failed = result["moves"], result.get("failed", ())
    items = [
        new_item(
            "ok",
            move["vm"],
            "migrated",
            f"from {move['from_node']} to {move['to_node']}",
            move.get("reason", ""),
        )
        for move in moves
    ]
    return new_report(
        _migrated("Migrated", [move["vm"] for move in moves]),
        items,
        [*result.get("warnings", ()), *result.get("overloaded", ())],
        remark("Not migrated", (one for one in result["refused"] if one not in failed)),
    )


def report_shutdown(result: responses.ShutdownResult) -> responses.TaskReport:
    # The node that runs the task is listed last, and stops only after the task has ended.
    *stopped, last = result["nodes"] or [""]
    summary = f"Stopped {some_of(stopped)}. " if stopped else ""
    if not last:
        summary = "A guest is still running, so no node was stopped. Shut down again with more time or with power-off, or cancel the shutdown to start the other VMs again."
    elif result["failed"]:
        summary += f"{last} stops last. Shut down the hosts of the nodes that have not stopped."
    else:
        summary += f"{last} stops last, within seconds. Then the hosts can be powered off."
    items = [
        new_item(
            "warning" if vm["why"] else "ok",
            f"{vm['name']} on {vm['node']}",
            vm["result"].replace("_", " "),
            vm["why"],
        )
        for vm in result["vms"]
    ]
    absent = [f"{one['node']} could not take part: {one['why']}" for one in result["unreachable"]]
    return new_report(summary, items, absent)
