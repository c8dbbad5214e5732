"""Puts a node's plan of a change into lines for people. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from novacron.cli.output.tables import cell

if TYPE_CHECKING:
    from novacron import responses

MAX_LISTED: Final = 20
"""More effects than these are summed up, and more VMs in one line are counted."""
MAX_LINES_PER_KIND: Final = 5


def merged(plans: Iterable[responses.Plan]) -> responses.Plan:
    """Return one plan for several calls, with the first of their refusals."""
    plans = [*plans]
    effects = {(one["vm_id"], one["text"]): one for plan in plans for one in plan["effects"]}
    return {
        "effects": [*effects.values()],
        "omitted": sum(plan["omitted"] for plan in plans),
        "refusal": next((plan["refusal"] for plan in plans if plan["refusal"]), None),
        "unknown": [*dict.fromkeys(text for plan in plans for text in plan["unknown"])],
        "notes": [*dict.fromkeys(text for plan in plans for text in plan["notes"])],
    }


def plan_lines(plan: responses.Plan | None) -> list[str]:
    """Return all that *plan* says, except its refusal."""
    if plan is None:
        return []
    return [
        *(cell(one["text"]) for one in plan["effects"]),
        *omitted_lines(plan),
        *(f"note: {cell(text)}" for text in plan["notes"]),
        *(f"unknown: {cell(text)}" for text in plan["unknown"]),
    ]


def migration_plan_lines(report: responses.DrainPlan | responses.RebalancePlan) -> list[str]:
    """Release 290191266 lists the migrations, but not what their VMs would lose."""
    if report["moves"] and "plan" not in report:
        return ["unknown: cannot tell what the VMs would lose: the node runs an older release"]
    return plan_lines(report.get("plan"))


def omitted_lines(plan: responses.Plan) -> list[str]:
    count = plan["omitted"]
    return [f"the node has left out {count} more effects, none of them graver"] if count else []


def summed_up(effects: Sequence[responses.PlanEffect]) -> Iterator[str]:
    """Yield a line for each effect or, if there are many, a few lines for each kind of them."""
    if len(effects) <= MAX_LISTED:
        yield from (cell(one["text"]) for one in effects)
        return
    kinds: dict[tuple[str, str], dict[str, list[str]]] = {}
    for one in effects:
        predicate = one["text"].removeprefix(f"{one['vm']} ")
        alike = kinds.setdefault((one["outcome"], one["kind"]), {})
        alike.setdefault(predicate, []).append(one["vm"])
    for alike in kinds.values():
        groups = [*alike.items()]
        for predicate, vms in groups[:MAX_LINES_PER_KIND]:
            several = f"each of {len(vms)} VMs {predicate} ({_some_of(vms)})"
            yield cell(several if len(vms) > 1 else f"{vms[0]} {predicate}")
        if rest := [vm for _, vms in groups[MAX_LINES_PER_KIND:] for vm in vms]:
            yield cell(f"and {len(rest)} more of this kind, for {_some_of([*dict.fromkeys(rest)])}")


def _some_of(vms: Sequence[str]) -> str:
    more = f" and {len(vms) - MAX_LISTED} more" if len(vms) > MAX_LISTED else ""
    return ", ".join(vms[:MAX_LISTED]) + more
