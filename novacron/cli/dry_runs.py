"""Shows the node's plan of a change: for ``--dry-run``, and before a confirmation.

A command needs only the option ``DRY_RUN``. Its client then asks for the plan of its first change
instead of making it, and ends the command with :class:`ChangeWithheld`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Protocol, TypeVar

from novacron.cli.client_errors import NodeRefusedError
from novacron.cli.losses import losses_of
from novacron.cli.output.plans import merged, plan_lines
from novacron.cli.output.result import can_ask, confirmed, print_result
from novacron.errors import ApiError
from novacron.system.exits import FAILED

if TYPE_CHECKING:
    from argparse import Namespace

    from novacron import responses

Item = TypeVar("Item")
Response = TypeVar("Response")


class _Planner(Protocol):
    def plan(self, method: str, path: str, body: object = None) -> responses.Plan: ...


class ChangeWithheld(BaseException):
    """Ends a dry run where the command would change something. It is no error, so none may catch it."""

    def __init__(self, plans: Sequence[responses.Plan], *, is_complete: bool = True) -> None:
        super().__init__()
        self.plans, self.is_complete = plans, is_complete


def try_each(items: Sequence[Item], call: Callable[[Item], Response]) -> list[Response]:
    """Return the responses of the calls that succeed; print the errors of the others.

    A dry run plans all of them before it ends.
    """
    from novacron.cli.output.failure import print_error

    results: list[Response] = []
    plans: list[responses.Plan] = []
    for item in items:
        try:
            results.append(call(item))
        except ChangeWithheld as withheld:
            plans += withheld.plans
        except ApiError as error:
            print_error(error)
    if plans:
        raise ChangeWithheld(plans, is_complete=len(plans) == len(items))
    return results


def show_dry_run(args: Namespace, withheld: ChangeWithheld) -> int:
    """Print the plans of all the command's calls as one, and return the exit status."""
    plan = merged(withheld.plans)
    is_refused = plan["refusal"] is not None
    harmless = [] if plan["effects"] or plan["unknown"] or is_refused else ["no VM loses anything"]
    lines = [*harmless, *plan_lines(plan), "dry run: nothing was changed"]
    print_result(args, plan, lines, despite_quiet=True)
    return print_refusals(withheld.plans) or (0 if withheld.is_complete else FAILED)


def print_refusals(plans: Iterable[responses.Plan]) -> int:
    """Print the errors with which the changes would fail, and return the exit status."""
    from novacron.cli.output.failure import print_error

    refusals = [plan["refusal"] for plan in plans if plan["refusal"]]
    sys.stdout.flush()
    for one in refusals:
        what = f"would be refused: {one['what']}"
        print_error(NodeRefusedError(what, why=one["why"], remedy=one["remedy"]))
    return FAILED if refusals else 0


def plan_or_unknown(
    client: _Planner, method: str, path: str, body: object = None
) -> responses.Plan:
    """Return the plan of a call, for a command that also works without one."""
    try:
        return client.plan(method, path, body)
    except ApiError as error:
        return unknown_plan(error)


def unknown_plan(error: ApiError) -> responses.Plan:
    return {**merged([]), "unknown": [": ".join(filter(None, (error.what, error.why)))]}


def show_before_question(args: Namespace, plan: responses.Plan) -> None:
    """Print *plan* where the question will be; the change then does not repeat it."""
    lines = plan_lines(plan)
    sys.stdout.flush()
    for line in lines:
        print(line, file=sys.stderr)
    losses_of(args).note_shown(lines)
    print_refusals([plan])


def is_agreed(args: Namespace, question: str, plan: Callable[[], responses.Plan]) -> bool:
    """Show the *plan* and ask the *question*, unless ``--yes`` or ``--dry-run`` makes that needless."""
    if args.yes or args.dry_run:
        return True
    if not can_ask(args):
        return False
    show_before_question(args, plan())
    return confirmed(question)
