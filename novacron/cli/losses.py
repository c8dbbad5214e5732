"""Names what the changes of a command have ended or destroyed, from the plans in their responses.

That happens once, when the command ends: by then it is known which tasks have failed, and what the
command's own output has said.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from novacron.cli.output.plans import merged, omitted_lines, summed_up
from novacron.cli.output.tables import cell

if TYPE_CHECKING:
    from argparse import Namespace

    from novacron import responses

_GRAVE: Final = ("destroys", "trashes", "ends", "stops", "restarts")
LOSSES: Final = (*_GRAVE, "changes")
"""With other terms a promise may be worth less, as a port that opens to more peers."""
_ASKED_FOR: Final = {
    r"DELETE vms/[^/]+(/import)?": "vm disk snapshot nic",
    r"POST vms/[^/]+/(stop|restart|migrate)": "vm",
    r"POST vms/[^/]+/rebuild": "vm",
    r"DELETE vms/[^/]+/disks/[^/]+": "disk",
    r"DELETE vms/[^/]+/nics/[^/]+": "nic",
    r"DELETE vms/[^/]+/snapshots/[^/]+": "snapshot",
    r"DELETE trash/[^/]+": "trash_entry",
    r"DELETE backup-targets/[^/]+/backups/[^/]+": "stored_backup",
    r"DELETE (site-copies|replicas)/[^/]+": "stored_copy",
    r"POST pools/[^/]+/give-up": "vm disk snapshot",
    r"POST (sites/[^/]+/switch|vms/[^/]+/site-migration)": "vm",
}
"""By request, the kinds of effects that only repeat it or its output. An ended promise is never among them."""
_SAID_BY_NOTES: Final = {
    "schedule": r"gets no (more )?backups by (schedule|the schedules) (\S+, )*{subject}(?![\w.-])",
    "disk": r"^detached disks: (\S+, )*{subject}(,|$)|: {subject} from before the rebuild",
    "disk_content": r"^in the trash until |discarded its former state",
    "firmware": r"^in the trash until .*: the earlier firmware",
    "vm": r"^{vm} (was lost with the node|can be recovered)|not failed over: (\S+, )*{vm}(,|$)",
    "stored_copy": r"^It held the copy of {vm};",
}
"""By kind, the words in which responses named a loss before there were plans, and still do."""
_NEVER_UNDONE: Final = ("node.drain", "cluster.rebalance")
"""If these tasks fail, the VMs that they have migrated stay, and so does a cordon."""
_PARTLY_MADE: Final = (
    "the change is incomplete, so not all of this may apply; `novacron vm check` shows what holds"
)


class Losses:
    """Collects the plans of one command's changes."""

    def __init__(self) -> None:
        self._plans: dict[object, responses.Plan] = {}  # By the id of its task, if it has one.
        self._printed: list[str] = []
        self._new_vms: set[str] = set()
        self._is_partly_made = False

    def add(self, method: str, path: str, plan: responses.Plan, task_id: str | None) -> None:
        effects = without_obvious(method, path, plan["effects"])
        self._plans[task_id or object()] = {**plan, "effects": effects}

    def note_failed(self, task: responses.Task) -> None:
        """Most tasks undo their steps then. One that counts as done has failed only in part."""
        if task["state"] == "done" or task["kind"] in _NEVER_UNDONE:
            self._is_partly_made |= task["id"] in self._plans
        else:
            self._plans.pop(task["id"], None)

    def note_new(self, vm_id: str) -> None:
        """A VM that the command builds in several steps has nothing to lose."""
        self._new_vms.add(vm_id)

    def note_undone(self) -> None:
        """Forget the changes so far, because a later step has taken them back."""
        self._plans.clear()

    def note_printed(self, text: str) -> None:
        """Keep the output that follows a change, which may name its losses already."""
        if self._plans:
            self.note_shown(text.splitlines())

    def note_shown(self, lines: Iterable[str]) -> None:
        """Keep the *lines* of a plan that the user has read before the change."""
        self._printed += lines

    def report(self, *, only_warnings: bool) -> None:
        if lines := [*self._lines(only_warnings)]:
            try:
                sys.stdout.flush()
            finally:
                print(*lines, sep="\n", file=sys.stderr, flush=True)

    def _lines(self, only_warnings: bool) -> Iterator[str]:
        plan = merged(self._plans.values())
        printed = "\n".join(self._printed)
        effects = [one for one in plan["effects"] if one["vm_id"] not in self._new_vms]
        lines = {*self._printed}  # A long apply file has too many to search the text for each.
        effects = [one for one in _lasting(effects) if cell(one["text"]) not in lines]
        effects = [one for one in effects if not _is_said(one, printed)]
        warnings = [*summed_up(effects)]
        warnings += [_PARTLY_MADE] if effects and self._is_partly_made else []
        warnings += omitted_lines(plan)
        warnings += [line for line in map(cell, plan["unknown"]) if line not in printed]
        notes = [] if only_warnings else [*map(cell, plan["notes"])]
        yield from (f"novacron: warning: {line}" for line in warnings)
        yield from (f"novacron: note: {line}" for line in notes if line not in printed)


def losses_of(args: Namespace) -> Losses:
    """Return those of the running command, which all its clients share."""
    losses: Losses = vars(args).setdefault("losses", Losses())
    return losses


def without_obvious(
    method: str, path: str, effects: Iterable[responses.PlanEffect]
) -> list[responses.PlanEffect]:
    """Return the *effects* that someone who sends this request has not asked for in so many words."""
    request = f"{method} {re.sub('^nodes/[^/]+/', '', path).partition('?')[0]}"
    kinds = next((one for route, one in _ASKED_FOR.items() if re.fullmatch(route, request)), "")
    return [one for one in effects if one["kind"] not in kinds.split()]


def _lasting(effects: Iterable[responses.PlanEffect]) -> Iterator[responses.PlanEffect]:
    """Yield the losses. If a later step renews a promise, also yield that, as its terms may differ."""
    ended = set()
    for one in effects:
        promise = one["vm_id"], one["kind"], one["subject"]
        if one["outcome"] in LOSSES or (one["outcome"] == "begins" and promise in ended):
            yield one
        if one["outcome"] == "ends":
            ended.add(promise)


def _is_said(effect: responses.PlanEffect, printed: str) -> bool:
    if re.search(rf"(?<![\w.-]){re.escape(cell(effect['text']))}(;|$)", printed, re.MULTILINE):
        return True
    names = {"vm": re.escape(effect["vm"]), "subject": re.escape(effect["subject"])}
    pattern = _SAID_BY_NOTES.get(effect["kind"], "").format_map(names)
    return bool(pattern and effect["outcome"] in _GRAVE and re.search(f"(?m){pattern}", printed))
