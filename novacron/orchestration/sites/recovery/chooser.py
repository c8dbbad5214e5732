"""Finds the copies that a test or a promotion means."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from math import inf
from typing import Literal

from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.host import Host
from novacron.orchestration.nodes.past_vms import past_names_among
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.copies.records import COPIES, Copy, live_copies
from novacron.orchestration.sites.pairing.site_peers import Sites
from novacron.orchestration.sites.recovery import eligibility
from novacron.orchestration.sites.recovery.eligibility import Doubt, Knowledge
from novacron.orchestration.sites.recovery.inspection import Inspector, Label
from novacron.orchestration.sites.recovery.messages import Maps, Outcome
from novacron.orchestration.sites.recovery.primaries import Primaries
from novacron.orchestration.sites.recovery.requests import CopySelection
from novacron.orchestration.sites.recovery.selection import Candidate, select_with_namesakes
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.errors import VmInvalidError, VmNotFoundError


class Chosen(Record):
    copies: list[Copy]
    left_out: list[Outcome]
    offered: dict[VmId, Primary]
    """This site's own VMs that it has offered without an answer, by id."""
    named: Collection[str]
    """The ids of the VMs that the request names one by one."""
    doubts: dict[VmId, Doubt]
    """What speaks against some of the named copies, by the VM's id."""
    notes: dict[VmId, list[str]]
    has_present: bool
    """Whether a VM is left out because this site has it already."""

    def check_not_empty(self) -> None:
        """A test or promotion of nothing must not look like a success. Raises VmError."""
        if not (self.copies or self.offered or self.has_present):
            raise _nothing_left_error(self.report([]))

    def outcome(self, id: VmId, state: Literal["skipped", "failed"], why: str) -> Outcome:
        if id in self.offered:
            return Outcome(id=id, name=self.offered[id].name, state=state, why=why)
        return eligibility.left_out(next(one for one in self.copies if one.vm_id == id), state, why)

    def without(self, outcomes: Sequence[Outcome]) -> Chosen:
        ids = {one.id for one in outcomes}
        return self._replace(
            copies=[copy for copy in self.copies if copy.vm_id not in ids],
            left_out=[*self.left_out, *outcomes],
            offered={id: record for id, record in self.offered.items() if id not in ids},
        )

    def report(self, outcomes: Iterable[Outcome]) -> list[Outcome]:
        """Return the outcome of every selected VM, given the *outcomes* of those that were used."""
        noted = (
            one.noting([self.doubts[one.id].why]) if one.id in self.doubts else one
            for one in outcomes
        )
        return [one.noting(self.notes.get(one.id, ())) for one in (*noted, *self.left_out)]


def subject_of(request: CopySelection) -> str:
    return f"copies of {request.site}" if request.site else "copies"


def maps_of(request: CopySelection) -> Maps:
    return Maps(pools=request.pool_map, networks=request.network_map)


class CopyChooser:
    def __init__(
        self, host: Host, primaries: Primaries, sites: Sites, inspector: Inspector
    ) -> None:
        self._inventory = host.inventory
        self._inspector, self._cluster = inspector, primaries.cluster
        self._vms, self._primaries, self._sites = host.inventory.vms, primaries, sites

    async def choose(self, request: CopySelection, *, with_offered: bool = False) -> Chosen:
        """Raises VmError if a part of *request* selects nothing, or an id's prefix is ambiguous."""
        await self._cluster.load()
        await self._cluster.refresh()
        pairing = self._sites.pairing(request.site).id if request.site else ""
        held, at = (
            await self._copies_at(pairing, request.at),
            inf if request.at is None else request.at,
        )
        copies = eligibility.newest_of_each_vm(held, at)
        catalog = self._cluster.view(VMS)
        offered = {
            id: one
            for id, one in self._primaries.all().items()
            if with_offered and one.handover and one.handover.offered and id in catalog
            if pairing in ("", one.handover.pairing)
        }
        candidates = {one.vm_id: Candidate(one.vm_id, one.name, one.tags) for one in copies}
        for id in offered:
            candidates[id] = Candidate(id, catalog[id].name, tuple(catalog[id].spec["tags"]))
        # Any current copy selects its VM, or one site's tags could hide what another has sent.
        # The name of one that has ended may be another VM's by now.
        others = (
            Candidate(one.vm_id, one.name, one.tags)
            for one in held
            if one.vm_id not in offered and (one.ended_at is None or one.ended_at > at)
        )
        selected = select_with_namesakes(
            request, [*others, *candidates.values()], "copy", self._names(request)
        )
        offered = {id: one for id, one in offered.items() if id in selected.ids}
        copies = [one for one in copies if one.vm_id in selected.ids and one.vm_id not in offered]
        present = [outcome for copy in copies if (outcome := self._present(copy))]
        here = {*offered, *(one.id for one in present)}
        sites = {one.id: one.name for one in self._sites.pairings()}
        known = Knowledge(self._primaries.all(), sites, at)
        absent = [copy for copy in copies if copy.vm_id not in here]
        names = {candidates[id].name.lower() for id in here}
        taken, left_out = eligibility.sort_out(absent, selected, known, names)
        notes = eligibility.notes_on_others(absent, held, known)
        doubts = {copy.vm_id: doubt for copy in taken if (doubt := known.doubt(copy))}
        chosen = Chosen(
            taken, [*present, *left_out], offered, selected.named, doubts, notes, bool(present)
        )
        chosen.check_not_empty()
        if not (request.pool_map or request.network_map):
            return chosen
        labels = await self._inspector.labels(copies, request.at)
        if len(labels) == len(copies) and all(label.pools for label in labels.values()):
            _check_maps(request, labels.values())
        return chosen.without(_unable_to_map(taken, labels))

    async def _copies_at(self, pairing: str, at: float | None) -> list[Copy]:
        """Return the copies with the name, tags and round of that time; the partner sets today's."""
        copies = live_copies(self._cluster.view(COPIES), pairing)
        labels = {} if at is None else await self._inspector.labels(copies, at)
        return [
            one.model_copy(
                update={
                    "name": label.name,
                    "tags": label.tags,
                    "latest_at": label.copied_at or one.latest_at,
                }
            )
            if (label := labels.get(one.key))
            else one
            for one in copies
        ]

    def _names(self, request: CopySelection) -> set[str]:
        """Also those of deleted VMs, and of copies that have expired or were discarded."""
        return {
            *past_names_among(self._inventory, self._cluster, request.vms),
            *(vm.name for vm in self._vms.values()),
            *(record.name for record in self._cluster.view(VMS).values()),
            *(copy.name for copy in live_copies(self._cluster.view(COPIES))),
        }

    def _present(self, copy: Copy) -> Outcome | None:
        listed, record = self._cluster.view(VMS).get(copy.vm_id), self._primaries.of(copy.vm_id)
        if not ((listed or copy.vm_id in self._vms) and record and record.is_here):
            return None
        node, why = listed.node_name if listed else "", "it is a VM of this site already"
        return Outcome(id=copy.vm_id, name=copy.name, node=node, state="skipped", why=why)


def _nothing_left_error(left_out: Sequence[Outcome]) -> VmInvalidError | VmNotFoundError:
    why = "\n".join(sorted({f"{one.name}: {'; '.join((one.why, *one.notes))}" for one in left_out}))
    remedy = "see `novacron site status`; --at goes back to an earlier time"
    if any(one.state == "failed" for one in left_out):
        return VmInvalidError("the selection is ambiguous", why=why, remedy=remedy)
    return VmNotFoundError(
        "all selected copies are left out", why=why, remedy=remedy, missing="site_copy"
    )


def _check_maps(request: CopySelection, labels: Collection[Label]) -> None:
    """A misspelt name must not send a VM to the default."""
    for kind, mapped, used in (
        ("pool", request.pool_map, {name for one in labels for name in one.pools}),
        ("network", request.network_map, {name for one in labels for name in one.networks}),
    ):
        if unused := sorted(mapped.keys() - used):
            raise VmInvalidError(
                f"no selected copy uses the {kind} {unused[0]}",
                why=f"they use {', '.join(sorted(used)) or 'none'}",
                remedy=f"in --map-{kind}, write the other site's {kind} before the =, and this site's after it",
            )


def _unable_to_map(copies: Iterable[Copy], labels: Mapping[str, Label]) -> list[Outcome]:
    why = "its holder runs an earlier release, which would ignore the maps; upgrade that node"
    return [
        eligibility.left_out(copy, "failed", why)
        for copy in copies
        if copy.key in labels and not labels[copy.key].pools
    ]
