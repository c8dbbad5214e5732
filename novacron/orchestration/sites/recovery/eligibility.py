"""Which of the selected copies become VMs, and why the others are left out. Pure.

A copy outlives its VM by its history, so several may have one name. A VM that has changed sites
may also have a copy from each of them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from math import inf
from typing import Final, Literal

from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.sites.copies.records import Copy
from novacron.orchestration.sites.recovery.messages import Outcome
from novacron.orchestration.sites.recovery.selection import Selected
from novacron.record import Record
from novacron.units import VmId

_ENDINGS: Final = {
    "deleted": "it was deleted at site {site}",
    "unprotected": "site {site} has stopped protecting it",
    "moved": "site {site} has given it to {other}",
    "": "site {site} has deleted it, or stopped protecting it",
}


class Doubt(Record):
    """Why a copy's VM is not expected here."""

    why: str
    has_moved: bool = False


class Knowledge(Record):
    primaries: Mapping[VmId, Primary]
    sites: Mapping[str, str]
    """The names of the sites, by pairing."""
    at: float = inf
    """What happened later does not count: an attacker may have deleted the VMs."""

    def site_of(self, copy: Copy) -> str:
        return self.sites.get(copy.pairing, copy.pairing[:8])

    def doubt(self, copy: Copy) -> Doubt | None:
        """Judge the copy of a VM that this site does not have."""
        record = self.primaries.get(copy.vm_id)
        if record is not None and record.since <= self.at:
            if record.is_here:
                return Doubt("it was deleted at this site") if record.has_arrived else None
            is_elsewhere = record.is_passed_on or record.pairing != copy.pairing
            if is_elsewhere and record.generation > copy.generation:
                return Doubt("it has gone to a third site since its last round", has_moved=True)
        if copy.ended_at is None or copy.ended_at > self.at:
            return None
        text, other = _ENDINGS.get(copy.end_reason, _ENDINGS[""]), copy.ending.site_name
        why = text.format(site=self.site_of(copy), other=other or "a third site")
        return Doubt(why, has_moved=copy.end_reason == "moved")


def left_out(copy: Copy, state: Literal["skipped", "failed"], why: str) -> Outcome:
    return Outcome(id=copy.vm_id, name=copy.name, node=copy.holder_name, state=state, why=why)


def newest_of_each_vm(copies: Sequence[Copy], at: float) -> list[Copy]:
    """Return for each VM the copy with the latest round up to *at*.

    The generation decides first, because a site may send rounds until it hears of a promotion. But
    it is that of the last offer, and so says nothing of an earlier round, or of a VM that has come
    back and has had no round since.
    """
    ended = {
        copy.vm_id: copy.generation
        for copy in sorted(copies, key=lambda copy: copy.generation)
        if copy.ended_at is not None
    }

    def rank(copy: Copy) -> tuple[bool, int, float, int]:
        has_round = copy.oldest_at is not None and copy.oldest_at <= at
        # A generation is the time at which it began, in ms, by the clock of the site that promoted.
        sent_at = (copy.latest_at or 0.0) + copy.clock_offset_seconds
        is_current = ended.get(copy.vm_id, 0) < copy.generation <= sent_at * 1000
        claim = copy.generation if at == inf and (is_current or copy.vm_id not in ended) else 0
        return has_round, claim, min(at, copy.latest_at or 0.0), copy.generation

    return [*{copy.vm_id: copy for copy in sorted(copies, key=rank)}.values()]


def notes_on_others(
    newest: Iterable[Copy], copies: Iterable[Copy], known: Knowledge
) -> dict[VmId, list[str]]:
    """Return, by the VM's id, a note on each of *copies* that has lost to one of *newest*."""
    winners, notes = {copy.vm_id: copy for copy in newest}, defaultdict(list)
    for copy in copies:
        if (winner := winners.get(copy.vm_id)) and winner.key != copy.key:
            notes[copy.vm_id].append(
                f"this is its copy from site {known.site_of(winner)}; --from {known.site_of(copy)} chooses another"
            )
    return dict(notes)


def sort_out(
    copies: Sequence[Copy], selected: Selected, known: Knowledge, present: Collection[str]
) -> tuple[list[Copy], list[Outcome]]:
    """Return at most one of *copies* for each name, and the outcomes of the others.

    *present* has the lower-case names of the selected VMs that this site has already.
    """
    by_name = defaultdict(list)
    for copy in copies:
        by_name[copy.name.lower()].append(copy)
    taken, outcomes = [], list[Outcome]()
    for name, namesakes in by_name.items():
        meant = _meant(namesakes, selected, known, is_present=name in present)
        if len({copy.pairing for copy in meant}) > 1:
            listed = ", ".join(f"{one.vm_id[:8]} from {known.site_of(one)}" for one in meant)
            why = f"several sites have a VM of this name ({listed}); choose one with --from, or by its id"
            outcomes += [left_out(copy, "failed", why) for copy in meant]
        elif meant:
            # A site's names are unique, so the VM that was last seen with the name has it.
            meant = [max(meant, key=lambda one: _last_seen(one, known.at))]
            taken += meant
        outcomes += [_passed_over(one, selected, known) for one in namesakes if one not in meant]
    return taken, outcomes


def _meant(
    namesakes: Sequence[Copy], selected: Selected, known: Knowledge, *, is_present: bool
) -> list[Copy]:
    if by_id := [copy for copy in namesakes if copy.vm_id in selected.by_id]:
        return by_id
    existing = [copy for copy in namesakes if copy.created_at <= known.at] or namesakes
    living = [copy for copy in existing if known.doubt(copy) is None]
    if living or is_present:
        return living
    return [copy for copy in existing if copy.vm_id in selected.named]


def _last_seen(copy: Copy, at: float) -> tuple[float, float]:
    return min(at, copy.latest_at or copy.created_at), copy.created_at


def _passed_over(copy: Copy, selected: Selected, known: Knowledge) -> Outcome:
    id = copy.vm_id[:8]
    if copy.vm_id not in selected.by_id:
        if doubt := known.doubt(copy):
            return left_out(
                copy, "skipped", f"{doubt.why}; to use that copy anyway, name its id {id}"
            )
        if copy.created_at > known.at:
            return left_out(copy, "skipped", f"the VM with the id {id} had no copy at that time")
    return left_out(
        copy,
        "failed",
        f"another VM takes the name of the one with the id {id}; if you need both, promote and rename the other, and then name this id",
    )
