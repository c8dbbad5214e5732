"""Saves and removes protections, and finds a copy for its rounds or to discard it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.costs import cost_of_round
from novacron.orchestration.host.promises import Change, Loss, RecordChange
from novacron.orchestration.nodes.past_vms import was_vm_name
from novacron.orchestration.nodes.vm_history.core import KnownVm
from novacron.orchestration.sites.copies.messages import (
    CHECK,
    LIST,
    ROOM,
    OfCopy,
    OfferedPolicy,
    Proposal,
    Verdict,
)
from novacron.orchestration.sites.copies.records import COPIES, Copy, copy_key, live_copies
from novacron.orchestration.sites.copies.wiring import CopyServices
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE
from novacron.orchestration.sites.protection import selection
from novacron.orchestration.sites.protection.known_vms import KnownVms
from novacron.orchestration.sites.protection.records import PROTECTIONS, Progress, Protection
from novacron.orchestration.sites.protection.requests import (
    OfSiteCopy,
    OfSiteProtection,
    ProtectVms,
    SelectForSite,
    UnprotectVms,
)
from novacron.orchestration.sites.protection.round_requests import RoundRequests
from novacron.orchestration.sites.protection.selection import Selection, applying
from novacron.orchestration.sites.protection.site_release import check_site_release
from novacron.orchestration.sites.protection.status import SiteReport
from novacron.pacing import clock
from novacron.parsing.project_names import project_of
from novacron.record import Record
from novacron.tasks import conditions
from novacron.tasks.references import as_name, best_matches, find
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron import responses

CALL_SECONDS: Final = 22.0
"""Within ``api.request_timeout``, so that the caller learns that it is the site that is silent."""
ASK_SECONDS: Final = 3.0
MAX_PROTECTIONS: Final = 500
MAX_NAMED_VMS: Final = 1000


class _Found(Record):
    pairing: Pairing
    vm_id: VmId
    name: str
    is_held_here: bool


class Administration:
    def __init__(
        self,
        context: NodeContext,
        copies: CopyServices,
        vms: KnownVms,
        report: SiteReport,
        requests: RoundRequests,
        host: Host,
    ) -> None:
        self._host = host
        self._requests = requests
        self._cluster, self._sites, self._copies = context.cluster, copies.sites, copies.copies
        self._vms, self._report, self._peers = vms, report, context.peers
        self._lock = trio.Lock()

    async def protect(self, request: ProtectVms) -> responses.SiteProtected:
        """Raises NovaCronError, also if the other site is unreachable or refuses the settings."""
        pairing = await self._paired(request)
        async with self._lock:
            existing = await self._read(pairing)
            chosen = self._select_to_protect(existing, request)
            own, changes, after = self._plan(existing, pairing, chosen, request)
            conditions.check("protection", {one.key: one for one in existing}.get(own.key))
            covered = [vm for vm in self._vms.all().values() if applying(after, vm) == own]
            specs = [self._vms.spec(vm.id) for vm in covered]
            verdict = await self._ask(pairing, own, specs)
            # A VM that is protected already must not keep its protection from being changed.
            added = [self._vms.spec(vm.id) for vm in covered if not applying(existing, vm)]
            on_release = await check_site_release(self._sites.peers(pairing.id), added)
            if not request.dry_run:
                await self._save(existing, changes, own.key)
        rounds = []
        if request.now and not request.dry_run:
            selected = [*filter(chosen.includes, self._vms.all().values())]
            wanted = selected if chosen.vms or chosen.tags else covered
            rounds = await self._requests.request(pairing.id, own.key, wanted)
            rounds += [
                {"name": vm.name, "id": id, "requested_at": None, "why": "another site runs it"}
                for id, vm in self._vms.away(self._vms.all()).items()
                if id in chosen.vms and all(one.id != id for one in wanted)
            ]
        view = self._report.predicted(pairing, own, after)
        warnings = [*_warnings(own, specs), *verdict.warnings, *await self._idle_nodes(covered)]
        warnings += on_release
        # Only a VM's own node knows its local pools; the others say it in their logs.
        here = (vm for vm in specs if vm.id in self._host.inventory.vms)
        warnings += filter(None, (cost_of_round(self._host.pools, vm) for vm in here))
        if not pairing.grants.storage_bytes:
            warnings.append(
                f"this site grants {pairing.name} no storage, so after a switch or promotion the VMs could not come back; "
                f"run `novacron site edit {pairing.name} --storage SIZE --may-start` here"
            )
        return {
            "protection": view,
            "covers": sorted(vm.name for vm in covered),
            "min_history_seconds": verdict.min_history_seconds,
            "warnings": [*warnings, *filter(None, [view["problem"]])],
            "dry_run": request.dry_run,
            "rounds": rounds,
        }

    async def plan_protect(self, request: ProtectVms) -> Change:
        pairing = await self._paired(request)
        existing = await self._read(pairing)
        chosen = self._select_to_protect(existing, request)
        _, changes, _ = self._plan(existing, pairing, chosen, request)
        check = partial(self.protect, request.model_copy(update={"dry_run": True}))
        return self._change(existing, changes)._replace(check=check)

    async def _paired(self, request: ProtectVms) -> Pairing:
        await self._cluster.load()
        pairing = self._sites.pairing(request.site)
        if pairing.state != "paired":
            raise VmConflictError(
                f"cannot protect VMs at site {pairing.name}",
                why=f"the pairing is {pairing.state}",
                remedy="pair the sites with `novacron site add` and `novacron site join`",
            )
        return pairing

    def _select_to_protect(self, existing: Sequence[Protection], request: ProtectVms) -> Selection:
        chosen = self._select(request, self._vms.names(self._vms.all()))
        # A dry run may check the settings for VMs that have yet to be created.
        is_preview = request.replace and request.dry_run and request.protection
        if not (chosen.vms or chosen.tags or is_preview):
            _named(existing, None if request.replace else request.protection, "protect")
        return chosen

    def _change(
        self, existing: Sequence[Protection], changes: Mapping[str, Protection | None]
    ) -> Change:
        after = [*filter(None, {**{one.key: one for one in existing}, **changes}.values())]
        vms = self._vms.all().values()
        return Change(
            records=[RecordChange(PROTECTIONS.name, key, new) for key, new in changes.items()],
            concerns=[vm.id for vm in vms if applying(existing, vm) != applying(after, vm)],
            components=["site_protection"],
        )

    def _plan(
        self,
        existing: Sequence[Protection],
        pairing: Pairing,
        chosen: Selection,
        request: ProtectVms,
    ) -> tuple[Protection, Mapping[str, Protection | None], Sequence[Protection]]:
        """Return the protection that *request* means, the changes by key, and all that then exist."""
        if request.only_sends:
            # Or asking for a round of one VM would take it out of its protection.
            chosen, covering = selection.uncovered(existing, chosen, self._vms.all())
            if covering and not (chosen.vms or chosen.tags):
                return covering, {}, existing
        own, others = selection.protect(existing, pairing.id, chosen, request, clock.wall())
        changes = {own.key: own} | others
        after = [*filter(None, ({one.key: one for one in existing} | changes).values())]
        _check_saveable(own, after, chosen)
        return own, changes, after

    async def _ask(self, pairing: Pairing, own: Protection, vms: Sequence[Vm]) -> Verdict:
        copied = {key for key, one in self._report.progress().items() if one.copied_at}
        new = [vm for vm in vms if copy_key(pairing.id, vm.id) not in copied]
        proposal = Proposal(
            policy=OfferedPolicy.of(own.policy),
            networks=tuple(sorted(_networks(vms)))[:1000],
            projects=tuple(sorted({project_of(vm.name) for vm in vms}))[:1000],
            new_bytes=min(2**62, sum(disk.size_bytes for vm in new for disk in vm.disks)),
        )
        peers = self._sites.peers(pairing.id)
        return await CHECK.call(peers, ANY_NODE, proposal, timeout_seconds=CALL_SECONDS)

    async def _idle_nodes(self, covered: Sequence[KnownVm]) -> list[str]:
        """An earlier release is named even without a covered VM, because one may migrate there."""
        nodes, found = {vm.node for vm in covered}, []
        names = {node.id: node.name for node in self._peers.all_nodes()}
        _, failures = await ROOM.call_each(self._peers, names, Empty(), timeout_seconds=ASK_SECONDS)
        for id, error in failures.items():
            if isinstance(error, UnknownRequestError):
                found.append(
                    f"node {names[id]} runs an earlier release: its VMs send no round, and do not stop after a promotion; upgrade it"
                )
            elif id in nodes:
                found.append(f"node {names[id]} sends no round now: {error.why or error.what}")
        return sorted(found)

    async def view(self, request: OfSiteProtection) -> responses.SiteProtection:
        """Needs no link. Raises VmNotFoundError."""
        await self._cluster.load()
        pairing = self._sites.pairing(request.site)
        existing = [
            one for one in self._cluster.view(PROTECTIONS).values() if one.pairing == pairing.id
        ]
        return self._report.predicted(
            pairing, _named(existing, request.protection, "read"), existing
        )

    async def unprotect(self, request: UnprotectVms) -> responses.SiteUnprotected:
        """Needs no link. Raises NovaCronError."""
        await self._cluster.load()
        pairing = self._sites.pairing(request.site)
        async with self._lock:
            existing, known = await self._read(pairing), self._vms.all()
            changes, subject = self._removal(pairing, existing, known, request)
            after = [*filter(None, changes.values())]
            if not request.dry_run:
                await self._save(existing, changes, subject)
        ended = [vm for vm in known.values() if applying(existing, vm) and not applying(after, vm)]
        return {
            "site": pairing.name,
            "vms": sorted(vm.name for vm in ended),
            "removed": sorted(one.name for one in existing if changes[one.key] is None),
            "dry_run": request.dry_run,
        }

    async def plan_unprotect(self, request: UnprotectVms) -> Change:
        await self._cluster.load()
        pairing = self._sites.pairing(request.site)
        existing = await self._read(pairing)
        return self._change(existing, self._removal(pairing, existing, self._vms.all(), request)[0])

    def _removal(
        self,
        pairing: Pairing,
        existing: Sequence[Protection],
        known: Mapping[VmId, KnownVm],
        request: UnprotectVms,
    ) -> tuple[dict[str, Protection | None], str]:
        """Return what is left of each protection by key, and the key of one that goes as a whole."""
        # A deleted VM keeps its place, for the day that it is restored from the trash.
        names = {id: name for one in existing for id, name in one.vms.items()}
        current = {vm.name for vm in known.values()}
        names = {id: f"{name} (deleted)" if name in current else name for id, name in names.items()}
        chosen = self._select(request, names | {id: vm.name for id, vm in known.items()})
        changes = {one.key: selection.without(one, chosen) for one in existing}
        subject = ""
        if request.protection or not (chosen.vms or chosen.tags):
            named = _named(existing, request.protection, "unprotect")
            conditions.check("protection", named)
            subject, changes[named.key] = named.key, None
        elif conditions.is_conditional("protection"):
            raise VmInvalidError(
                "cannot unprotect VMs or tags with If-Match",
                why="they may be in several protections, and an ETag is that of one",
                remedy="protect what stays, with `replace` and If-Match",
            )
        after = [*filter(None, changes.values())]
        _check_removed(pairing, existing, after, chosen, known)
        return changes, subject

    def _select(self, request: SelectForSite, names: Mapping[VmId, str]) -> Selection:
        known = {id: (id, name) for id, name in names.items()}
        vms = dict(
            find(one, known, lambda vm: vm[1], "VM", "novacron vm list") for one in request.vms
        )
        return Selection(vms, request.tags, request.project or "" if request.tags else "")

    async def _read(self, pairing: Pairing) -> list[Protection]:
        found = await (await self._cluster.start()).read_all(PROTECTIONS)
        return [one for one in found.values() if one.pairing == pairing.id]

    async def _save(
        self, existing: Sequence[Protection], changes: Mapping[str, Protection | None], subject: str
    ) -> None:
        """Commit all at once, so that no VM is between two protections and loses its tracking.

        *subject* is the key of the protection that the caller's If-Match is about.
        """
        collections, before = await self._cluster.start(), {one.key: one for one in existing}
        changes = {key: new for key, new in changes.items() if new != before.get(key)}
        expected = []
        for key in changes:
            current, revision = await collections.read(PROTECTIONS, key)
            if current == before.get(key):
                expected.append(PROTECTIONS.expect(key, revision))
        writes = [
            PROTECTIONS.put(key, new) if new else PROTECTIONS.delete(key)
            for key, new in changes.items()
        ]
        if writes and (
            len(expected) < len(writes) or not await collections.commit(expected, writes)
        ):
            if conditions.is_conditional("protection"):
                conditions.check("protection", (await collections.read(PROTECTIONS, subject))[0])
            raise VmConflictError(
                "cannot save the protection",
                why="someone else has changed it meanwhile",
                remedy="look at `novacron site status`, and repeat the command",
            )

    async def view_copy(self, request: OfSiteCopy) -> responses.SiteCopy:
        found = await self._find(request, held_only=False)
        overview = self._report.overview([found.pairing])
        return {
            "sent": next((one for one in overview["sent"] if one["id"] == found.vm_id), None),
            "held": next((one for one in overview["held"] if one["id"] == found.vm_id), None),
        }

    async def held_copy(self, request: OfSiteCopy) -> tuple[Copy, str]:
        """Return a copy that this site holds, and the name of the site that sends it."""
        found = await self._find(request, held_only=True)
        key = copy_key(found.pairing.id, found.vm_id)
        return self._cluster.view(COPIES)[key], found.pairing.name

    async def rounds(self, request: OfSiteCopy) -> responses.SiteRoundList:
        """List the rounds of a copy that this site holds, or else of one that it sends."""
        found = await self._find(request, held_only=False)
        if found.is_held_here:
            rounds = await self._copies.rounds(copy_key(found.pairing.id, found.vm_id))
        else:
            peers, asked = self._sites.peers(found.pairing.id), OfCopy(vm_id=found.vm_id)
            answer = await LIST.call(peers, ANY_NODE, asked, timeout_seconds=CALL_SECONDS)
            rounds = list(answer.rounds)
        return {
            "name": found.name,
            "id": found.vm_id,
            "site": found.pairing.name,
            "held_here": found.is_held_here,
            "rounds": [
                {
                    "id": one.id,
                    "received_at": one.received_at,
                    "taken_at": one.taken_at,
                    "frozen": one.frozen,
                    "changed_bytes": one.changed_bytes,
                }
                for one in rounds
            ],
        }

    async def discard(self, request: OfSiteCopy) -> tuple[str, str]:
        """Return the name and the id of the VM whose copy it was."""
        found = await self._find(request, held_only=True)
        await self._host.inventory.remember_name(found.name)  # Its holder may be down.
        await self._copies.discard(copy_key(found.pairing.id, found.vm_id))
        return found.name, found.vm_id

    async def plan_discard(self, request: OfSiteCopy) -> Change:
        pairing, vm_id, name, _ = await self._find(request, held_only=True)
        title = "its copy at this site with all its rounds"
        return Change(losses=[Loss(name, vm_id, "stored_copy", pairing.name, title)])

    async def _find(self, request: OfSiteCopy, *, held_only: bool) -> _Found:
        await self._cluster.load()
        pairings = [self._sites.pairing(request.site)] if request.site else self._sites.pairings()
        by_id, held = {one.id: one for one in pairings}, live_copies(self._cluster.view(COPIES))
        sent = () if held_only else self._report.progress().values()
        copies: list[Progress | Copy] = [*sent, *held]
        known = {
            (one.pairing, one.vm_id): _Found(
                by_id[one.pairing], one.vm_id, one.name, isinstance(one, Copy)
            )
            for one in copies
            if one.pairing in by_id
        }
        taken = {
            *self._vms.names(self._vms.all()).values(),
            *(one.name for one in held),
            *(one.name for one in sent),
        }
        if was_vm_name(self._host.inventory, self._cluster, request.source):
            taken.add(as_name(request.source))  # A repeated discard must not hit another copy.
        matches: list[_Found] = []
        for pairing in by_id:
            names = {id: one.name for (site, id), one in known.items() if site == pairing}
            matches += (known[pairing, id] for id in best_matches(request.source, names, taken))
        if len(ids := sorted({one.vm_id for one in matches})) > 1:
            raise VmInvalidError(
                f"the name {request.source} is ambiguous",
                why=f"it matches the copies of {len(ids)} VMs: {', '.join(ids)}",
                remedy="use an id; `novacron site status` shows which is which",
            )
        if len(matches) > 1:
            raise VmInvalidError(
                f"the name {request.source} is ambiguous",
                why=f"it has a copy with each of the sites {', '.join(one.pairing.name for one in matches)}",
                remedy="choose one with --site",
            )
        if not matches:
            raise VmNotFoundError(
                f"this site {'holds' if held_only else 'holds and sends'} no copy of {request.source}",
                remedy="list the copies with `novacron site status`",
                missing="site_copy",
            )
        return matches[0]


def _named(existing: Sequence[Protection], name: str | None, verb: str) -> Protection:
    if name is None:
        raise VmInvalidError(
            f"nothing to {verb}", remedy="name VMs, a tag with --tag, or a protection with --name"
        )
    by_name = {one.name: one for one in existing}
    if name.lower() not in by_name:
        raise VmNotFoundError(
            f"protection {name} not found",
            remedy=f"use one of: {', '.join(sorted(by_name))}"
            if by_name
            else "create it by naming VMs or a tag",
            missing="site_protection",
        )
    return by_name[name.lower()]


def _check_saveable(own: Protection, after: Sequence[Protection], chosen: Selection) -> None:
    if chosen.tags and own.project != chosen.project:
        raise VmConflictError(
            f"cannot add a tag to protection {own.name}",
            why=f"its tags count in {f'project {own.project}' if own.project else 'all projects'}",
            remedy="choose another --name",
        )
    if len(after) > MAX_PROTECTIONS or len(own.vms) > MAX_NAMED_VMS or len(own.tags) > 32:
        raise VmInvalidError(
            f"cannot save protection {own.name}",
            why=f"a site may have {MAX_PROTECTIONS} protections, each with {MAX_NAMED_VMS} named VMs and 32 tags",
            remedy="give the VMs a tag, and protect that",
        )


def _check_removed(
    pairing: Pairing,
    before: Sequence[Protection],
    after: Sequence[Protection],
    chosen: Selection,
    known: Mapping[VmId, KnownVm],
) -> None:
    """Refuse what would change nothing, or the operator would believe that the rounds have ended."""
    for id, name in chosen.vms.items():
        if any(id in one.vms for one in before) and id not in known:
            continue
        if id in known and (still := applying(after, known[id])):
            tags = ", ".join(tag for tag in still.tags if tag in known[id].tags)
            raise VmConflictError(
                f"cannot unprotect {name}",
                why=f"protection {still.name} covers it by the tag {tags}",
                remedy=f"remove the tag with `novacron vm edit {name} --tag`, or add --tag {tags}",
            )
        if id not in known or not applying(before, known[id]):
            raise VmNotFoundError(
                f"{name} is not protected at site {pairing.name}",
                remedy="see `novacron site status`",
                missing="site_protection",
            )
    for tag in chosen.tags:
        if not any(tag in one.tags and one.project == chosen.project for one in before):
            raise VmNotFoundError(
                f"no protection at site {pairing.name} has the tag {tag}"
                + (f" in project {chosen.project}" if chosen.project else " for all projects"),
                remedy="see `novacron site status`, or remove a protection with --name",
                missing="site_protection",
            )


def _networks(vms: Sequence[Vm]) -> set[str]:
    nics = [nic for vm in vms for nic in vm.nics if nic.kind != "bridge"]
    return {nic.network or USER_NETWORK for nic in nics}


def _warnings(own: Protection, vms: Sequence[Vm]) -> list[str]:
    if not vms:
        return ["it covers no VM now"]
    pools = {pool for vm in vms for pool in (vm.pool, *(disk.pool for disk in vm.disks))}
    unused = [("pool", own.policy.pool_map.keys() - pools)]
    unused.append(("network", own.policy.network_map.keys() - _networks(vms)))
    return [
        f"{kind} {name} is mapped, but none of the VMs uses it"
        for kind, names in unused
        for name in sorted(names)
    ]
