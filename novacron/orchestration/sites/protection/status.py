"""How old each copy is and why, in both directions, from records alone: it needs no link."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.vm_history.core import KnownVm
from novacron.orchestration.sites.copies import retention, rules, succession
from novacron.orchestration.sites.copies.directory import holder_lost_error
from novacron.orchestration.sites.copies.records import COPIES, Copy, copy_key, live_copies
from novacron.orchestration.sites.copies.storage_limit import used_bytes
from novacron.orchestration.sites.copies.wiring import CopyServices
from novacron.orchestration.sites.protection.forecast import forecast
from novacron.orchestration.sites.protection.known_vms import AwayVm, KnownVms
from novacron.orchestration.sites.protection.records import (
    PROTECTIONS,
    Progress,
    Protection,
    protections_of,
)
from novacron.pacing import clock
from novacron.parsing.text import format_size
from novacron.record import Record
from novacron.tasks import conditions
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses

Covered = Mapping[str, Sequence[KnownVm]]
"""By the name of the protection that applies to them."""


class CopyState(Record):
    """How a copy that this site sends is doing."""

    state: responses.SentCopyState
    why: str
    lacks_grant: bool
    age_seconds: float | None


def fails_check(state: str, *, lacks_grant: bool) -> bool:
    return state in ("late", "failing") or lacks_grant


class SiteReport:
    def __init__(
        self,
        context: NodeContext,
        copies: CopyServices,
        vms: KnownVms,
        progress: Callable[[], Mapping[str, Progress]],
    ) -> None:
        self._own, self._peers, self._cluster = context.own, context.peers, context.cluster
        self._sites, self._copies, self._vms = copies.sites, copies.copies, vms
        self._capacity = copies.capacity
        self.progress = progress

    async def read(self, site: str | None) -> responses.SiteOverview:
        """Raises VmNotFoundError for an unknown site."""
        await self._cluster.load()
        return self.overview([self._sites.pairing(site)] if site else self._sites.pairings())

    def overview(self, pairings: Collection[Pairing]) -> responses.SiteOverview:
        now, progress = clock.wall(), self.progress()
        found: responses.SiteOverview = {
            "ok": True,
            "checked_at": now,
            "sites": [],
            "protections": [],
            "sent": [],
            "held": [],
            "away": [],
            "problems": [],
        }
        # The metrics ask every few seconds, and most clusters have no other site.
        here = self._vms.all() if pairings else {}
        names = self._vms.names(here)
        away = sorted(self._vms.away(here).values(), key=lambda vm: vm.name)
        for pairing in pairings:
            own = [
                one for one in self._cluster.view(PROTECTIONS).values() if one.pairing == pairing.id
            ]
            covered = _covered(own, here)
            for protection in sorted(own, key=lambda one: one.name):
                view = self._protection(pairing, protection, covered, progress, names)
                found["protections"].append(view)
                found["sent"] += [
                    self._sent(protection, view, vm, progress.get(copy_key(pairing.id, vm.id)), now)
                    for vm in covered.get(protection.name, ())
                ]
            held = sorted(
                live_copies(self._cluster.view(COPIES), pairing.id), key=lambda one: one.name
            )
            found["held"] += [self._held(pairing, copy, now) for copy in held]
            found["away"] += [_away(pairing, vm) for vm in away if vm.pairing == pairing.id]
            found["sites"].append(site := self._site(pairing))
            if text := rules.clock_problem(pairing.name, site["clock_offset_seconds"] or 0.0):
                found["problems"].append(text)
            found["problems"] += self._shortages(pairing, progress)
            found["problems"] += _namesakes(pairing, own, covered, names, away)
        if not self._cluster.is_complete:
            found["problems"].append(
                "this node has had no quorum since it started, so its records may be old"
            )
        copies: list[responses.SentCopy | responses.HeldCopy] = [*found["sent"], *found["held"]]
        found["ok"] = (
            self._cluster.is_complete
            and not any(fails_check(one["state"], lacks_grant=one["lacks_grant"]) for one in copies)
            and all(one["keeps_up"] is not False for one in found["protections"])
        )
        return found

    def _shortages(self, pairing: Pairing, progress: Mapping[str, Progress]) -> Iterator[str]:
        if why := self._capacity.shortage(pairing.id):
            yield f"this site could not start all VMs of {pairing.name}: {why}"
        sent = [one for one in progress.values() if one.pairing == pairing.id and one.copied_at]
        latest = max(sent, key=lambda one: one.copied_at or 0.0, default=None)
        if latest is not None and latest.shortage:
            yield f"site {pairing.name} could not start all VMs of this site: {latest.shortage}"

    def _site(self, pairing: Pairing) -> responses.SiteSummary:
        status = self._sites.peers(pairing.id).status()
        return {
            "name": pairing.name,
            "state": pairing.state,
            "reachable": status.is_reachable,
            "why": status.problem,
            "clock_offset_seconds": status.clock_offset_seconds,
            "used_bytes": used_bytes(self._cluster, pairing.id),
            "storage_bytes": pairing.grants.storage_bytes,
        }

    def predicted(
        self, pairing: Pairing, protection: Protection, among: Sequence[Protection]
    ) -> responses.SiteProtection:
        """Return the view that *protection* would have, *among* those of its site."""
        here = self._vms.all()
        covered, names = _covered(among, here), self._vms.names(here)
        return self._protection(pairing, protection, covered, self.progress(), names)

    def _protection(
        self,
        pairing: Pairing,
        protection: Protection,
        covered: Covered,
        progress: Mapping[str, Progress],
        names: Mapping[VmId, str],
    ) -> responses.SiteProtection:
        conditions.show("protection", protection)
        own: list[Progress] = []
        others: list[Progress] = []
        for name, vms in covered.items():
            found = (progress.get(copy_key(pairing.id, vm.id)) for vm in vms)
            (own if name == protection.name else others).extend(filter(None, found))
        policy = protection.policy
        expected = forecast(own, others, protection.limit_bits_per_second)
        return {
            "name": protection.name,
            "site": pairing.name,
            "vms": sorted(names[id] for id in protection.vms if id in names),
            "vms_by_id": {id: names[id] for id in protection.vms if id in names},
            "deleted_vms": sorted(name for id, name in protection.vms.items() if id not in names),
            "tags": list(protection.tags),
            "project": protection.project or None,
            "every_seconds": policy.every_seconds,
            "keep_seconds": policy.keep_seconds,
            "pool_map": policy.pool_map,
            "network_map": policy.network_map,
            "limit_bits_per_second": protection.limit_bits_per_second,
            "managed_by": protection.managed_by,
            "change_bytes_per_second": expected.change_bytes_per_second,
            "link_bytes_per_second": expected.link_bytes_per_second,
            "load": expected.load,
            "keeps_up": expected.keeps_up,
            "problem": expected.problem,
        }

    def _sent(
        self,
        protection: Protection,
        view: responses.SiteProtection,
        vm: KnownVm,
        progress: Progress | None,
        now: float,
    ) -> responses.SentCopy:
        known = progress or not_begun(protection, vm.id, vm.name)
        verdict = self.judge(protection, known, Node(vm.node, vm.node_name), now, view["keeps_up"])
        return {
            "name": vm.name,
            "id": vm.id,
            "node": vm.node_name,
            "site": view["site"],
            "protection": protection.name,
            "state": verdict.state,
            "why": verdict.why,
            "lacks_grant": verdict.lacks_grant,
            "every_seconds": view["every_seconds"],
            "copied_at": known.copied_at,
            "age_seconds": verdict.age_seconds,
            "holder": known.holder_name or None,
            "sent_bytes": known.sent_bytes,
            "round_seconds": known.round_seconds,
            "change_bytes_per_second": known.change_bytes_per_second,
            "began_at": known.began_at if known.copied_at and known.began_at else None,
            "failed_at": known.failed_at if self._is_node_up(vm.node) else now,
        }

    def _is_node_up(self, node: str) -> bool:
        return node == self._own.id or node in self._peers.round_trips()

    def judge(
        self, protection: Protection, known: Progress, node: Node, now: float, keeps_up: bool | None
    ) -> CopyState:
        """Judge the copy of a VM that is on *node*."""
        age = None if known.copied_at is None else max(0.0, now - known.copied_at)
        state, why = self._judge_sent(protection.policy.every_seconds, keeps_up, node, known, age)
        grant = "" if state == "standby" else known.confirmed.missing_grant
        lacks_grant = bool(grant) and known.confirmed.lacks_grant
        return CopyState(state, "; ".join(filter(None, (why, grant))), lacks_grant, age)

    def _judge_sent(
        self,
        every_seconds: int,
        keeps_up: bool | None,
        node: Node,
        known: Progress,
        age: float | None,
    ) -> tuple[responses.SentCopyState, str]:
        primary = self._cluster.view(PRIMARIES).get(known.vm_id)
        if primary is not None and not primary.is_here:
            return "standby", "the VM runs at another site"
        if primary is not None and primary.handover and primary.handover.offered:
            return (
                "standby",
                "a switch has offered the VM to the other site, which has not answered",
            )
        fault = known.error or known.confirmed.fault
        if not self._is_node_up(node.id):
            fault = f"its node {node.name} is unreachable"
        is_late = age is not None and rules.is_late(age, every_seconds)
        if fault:
            return "late" if is_late else "failing", fault
        if age is not None and not is_late:
            return "ok", ""
        if known.node != node.id:
            why = f"its node {node.name} has not begun; it may run an earlier release, or see `novacron components site_protection` there"
        elif not known.sending_for:
            why = "it waits for the rounds of VMs that are more overdue, or for a task of the VM"
        elif known.total_bytes:
            why = f"a round has read {format_size(known.read_bytes)} of {format_size(known.total_bytes)}"
        else:
            why = "a round is under way"
        if is_late and known.round_seconds > every_seconds:
            why += f"; the last one took {known.round_seconds:.0f} s, longer than the interval"
        if is_late and keeps_up is False:
            why += "; its VMs change faster than the link or the limit allows"
        return "late" if is_late else "first", why

    def _held(self, pairing: Pairing, copy: Copy, now: float) -> responses.HeldCopy:
        age = None if copy.latest_at is None else max(0.0, now - copy.latest_at)
        state, why = self._judge_held(pairing, copy, age)
        primary = self._cluster.view(PRIMARIES).get(copy.vm_id)
        grant, lacks_grant = "", False
        if state not in ("ended", "locked"):
            grant, lacks_grant = rules.missing_grant(pairing, copy, primary)
        horizon = retention.horizon_seconds(
            copy.policy.keep_seconds, pairing.grants.min_history_seconds
        )
        return {
            "name": copy.name,
            "id": copy.vm_id,
            "tags": list(copy.tags),
            "site": pairing.name,
            "state": state,
            "why": "; ".join(filter(None, (why, grant))),
            "lacks_grant": lacks_grant,
            "every_seconds": copy.policy.every_seconds,
            "copied_at": copy.latest_at,
            "age_seconds": age,
            "holder": copy.holder_name,
            "pool": copy.pool,
            "rounds": copy.rounds,
            "oldest_at": copy.oldest_at,
            "used_bytes": copy.used_bytes,
            "expires_at": copy.ended_at + horizon if copy.ended_at and state == "ended" else None,
            "end_reason": copy.end_reason or None,
        }

    def _later_sender(self, copy: Copy) -> str:
        """Return the name of a site that has sent a round of the VM since it changed sites."""
        for pairing in self._sites.pairings() if copy.other_holders else ():
            other = self._cluster.view(COPIES).get(copy_key(pairing.id, copy.vm_id))
            if other is None or other.ended_at or other.generation <= copy.generation:
                continue
            if (other.latest_at or 0.0) > (copy.latest_at or 0.0):
                return pairing.name
        return ""

    def _judge_held(
        self, pairing: Pairing, copy: Copy, age: float | None
    ) -> tuple[responses.HeldCopyState, str]:
        if copy.locked:
            return "locked", copy.locked
        if pairing.state != "paired":
            return (
                "locked",
                f"the pairing is {pairing.state}; the history stays until it is discarded",
            )
        if copy.ended_at is not None:
            return "ended", succession.why_ended(copy, self._sites.pairings())
        if site := self._later_sender(copy):
            return (
                "ended",
                f"site {site} has taken the VM over, and sends its own copy; this one stays until site {pairing.name} returns or it is discarded",
            )
        fault = copy.error if self._copies.is_holder_up(copy) else str(holder_lost_error(copy))
        is_late = age is not None and rules.is_late(age, copy.policy.every_seconds)
        if fault:
            return "late" if is_late else "failing", fault
        if not is_late:
            return "first" if age is None else "ok", ""
        status = self._sites.peers(pairing.id).status()
        if not status.is_reachable:
            return "late", f"site {pairing.name} is unreachable: {status.problem}"
        return "late", "no round has arrived; `novacron site status` at that site says why"


def not_begun(protection: Protection, vm_id: VmId, name: str) -> Progress:
    return Progress(pairing=protection.pairing, vm_id=vm_id, name=name, node="", since=clock.wall())


def _covered(protections: Sequence[Protection], here: Mapping[VmId, KnownVm]) -> Covered:
    covered = defaultdict(list)
    for vm in sorted(here.values(), key=lambda one: one.name.lower()):
        for protection in protections_of(protections, vm.id, vm.name, vm.tags).values():
            covered[protection.name].append(vm)
    return covered


def _namesakes(
    pairing: Pairing,
    protections: Iterable[Protection],
    covered: Covered,
    names: Mapping[VmId, str],
    away: Iterable[AwayVm],
) -> Iterator[str]:
    """A VM that was created under the name of a deleted one looks protected, but is not."""
    others = {vm.id for vms in covered.values() for vm in vms} | {vm.id for vm in away}
    uncovered = {name for id, name in names.items() if id not in others}
    for protection in protections:
        for name in sorted(
            uncovered & {protection.vms[id] for id in protection.vms if id not in names}
        ):
            yield (
                f"protection {protection.name} names a deleted {name}, and not the VM that has the name now; "
                f"to copy that one, run `novacron site protect {name} --to {pairing.name} --name {protection.name}`"
            )


def _away(pairing: Pairing, vm: AwayVm) -> responses.AwayVm:
    return {
        "name": vm.name,
        "id": vm.id,
        "site": pairing.name,
        "networks": list(vm.networks),
        "managed_by": vm.managed_by,
    }
