"""The plans in the results of tasks, which know what a response cannot wait for."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host.promises import Change
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import project_of

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host.hooks import Hooks
    from novacron.vm.spec import Vm

log = logging.getLogger("novacron.vm")

MAX_DELAY_SECONDS: Final = hang_timeout(10.0)
_LOSSES: Final = ("destroys", "trashes", "ends")


async def plan_losses(hooks: Hooks, change: Change) -> responses.Plan:
    """Return what *change* ends or destroys. No failure of the plan stops the task."""
    why = f"it took more than {MAX_DELAY_SECONDS:g} s"
    with trio.move_on_after(MAX_DELAY_SECONDS):
        try:
            plan = await (await hooks.planner.use()).plan(change, lambda name: True)
        except NovaCronError as exc:
            why = str(exc)
        except Exception:
            log.exception("cannot plan the change of a task")
            why = "an unexpected error; see the node's log"
        else:
            losses = [one for one in plan["effects"] if one["outcome"] in _LOSSES]
            # The gravest come first, so those that were left out may be no losses.
            omitted = plan["omitted"] if len(losses) == len(plan["effects"]) else 0
            return {**plan, "effects": losses, "omitted": omitted}
    unknown = [f"cannot tell what this change ends: {why}"]
    return {"effects": [], "omitted": 0, "refusal": None, "unknown": unknown, "notes": []}


async def losses_to_restored(hooks: Hooks, vm: Vm) -> responses.Plan | None:
    """Return what other VMs lose to the new *vm*, such as a backup that they had inherited."""
    plan = await plan_losses(hooks, Change(edited=[vm]))
    # A member may read the result, and the response has named a namesake at another site.
    plan["effects"] = [
        one
        for one in plan["effects"]
        if one["kind"] != "namesake" and project_of(one["vm"]) == project_of(vm.name)
    ]
    return {**plan, "unknown": []} if plan["effects"] else None


def as_notes(plan: responses.Plan) -> list[str]:
    """Clients of release 290191266 know no plans, and print only the notes of a result."""
    more = [f"and {plan['omitted']} more effects, none of them graver"] if plan["omitted"] else []
    return [*(one["text"] for one in plan["effects"]), *more, *plan["unknown"]]
