"""Lists and shows stranded VMs, which no running node hosts, with the reason they are down."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.orchestration.availability.failover.forecast import FailoverForecast
from novacron.orchestration.availability.failover.takeovers import STOPPED_REPLICA
from novacron.orchestration.fence.cluster_fence import ClusterFence
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.host import Host
from novacron.orchestration.host.failover_waits import Wait, timed_wait
from novacron.orchestration.host.promises import FailoverOutcome
from novacron.orchestration.host.vm_references import matching_vms
from novacron.orchestration.nodes.headlines import AffectedVm
from novacron.orchestration.nodes.neighbours import QUERY_TIMEOUT_SECONDS, Neighbour, Neighbours
from novacron.orchestration.nodes.vm_catalog.records import VmRecord
from novacron.orchestration.nodes.vm_catalog.service import VmCatalog
from novacron.orchestration.nodes.vm_history.census import away_vms
from novacron.orchestration.nodes.vm_lookup import matches_vm
from novacron.orchestration.vms.views import details, summary
from novacron.parsing.project_names import short_name
from novacron.record import Record
from novacron.tasks.references import as_name, find, is_name, may_be_prefix
from novacron.units import VmId
from novacron.vm.errors import VmError, VmInvalidError, VmNotFoundError, VmUnresponsiveError

if TYPE_CHECKING:
    from novacron import responses

AWAITING_LEASE: Final = "the VM fails over within 12 seconds, unless its node returns"
BEING_TAKEN: Final = "another node is taking the VM over"
_LEASE_RENEWED: Final = "the VM fails over 12 seconds after its node stops renewing its lease"
FORECAST_SECONDS: Final = 1.5
"""A forecast reads pools, which may hang with the lost node; the news of its loss must not."""
FORECAST_REUSE_SECONDS: Final = 5.0
"""A forecast makes every node check every waiting VM, and every open page polls for it."""


class _Wait(Record):
    """Why no node is trying to take a fail-over VM over; all empty if one is."""

    why: str = ""
    cause: str = ""
    """The same without naming the VM; empty if the wait ends by itself."""
    shown: Wait | None = None
    needs_taker: bool = False
    """Whether the VM's replica has become its only disks, on a node that is silent too."""

    @property
    def long_lease_end(self) -> float | None:
        return self.shown.until if self.shown and self.shown.kind == "planned_stop" else None


class _Outlook(Record):
    expires: float
    """On Trio's clock."""
    waits: Mapping[VmId, _Wait]
    outcomes: Mapping[VmId, FailoverOutcome]


def _moves_by_replica(record: VmRecord) -> bool:
    """Return whether a node that owns the VM in place of the record's has it from its replica."""
    return record.replicated and record.destination is None


class StrandedVms:
    def __init__(
        self,
        host: Host,
        catalog: VmCatalog,
        fence: ClusterFence,
        neighbours: Neighbours,
        peers: Peers,
        forecast: FailoverForecast,
    ) -> None:
        self._catalog = catalog
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._fence = fence
        self._neighbours = neighbours
        self._peers = peers
        self._forecast = forecast
        self._outlooks: dict[frozenset[str], _Outlook] = {}
        """The recent forecasts, by the ids of their VMs."""

    def _stranded_records(
        self,
        neighbours: Sequence[Neighbour],
        projects: Collection[str] | None = None,
        *,
        by_session: bool = False,
    ) -> dict[VmId, VmRecord]:
        """Return the catalog records of VMs whose node is unreachable or has lost them."""
        # A node that is merely slow still has a session.
        up = (
            {self._neighbours.own.id, *self._peers.round_trips()}
            if by_session
            else {self._neighbours.own.id}
        )
        up |= {one.node.id for one in neighbours if one.state != "silent"}
        records = self._catalog.view() if projects is None else self._catalog.records_in(projects)
        found = {
            id: record
            for id, record in records.items()
            if (record.node not in up or record.missing)
            and id not in self._inventory.vms
            # These were lost with their node.
            and not (record.leaves_with_node and self._catalog.is_removed(record.node))
        }
        for one in neighbours if found else ():
            for vm in one.vms if one.state == "answers" else ():
                found.pop(vm["id"], None)
        return found

    async def find(self, reference: str, node: str = "", *, live_first: bool = True) -> VmId | None:
        """Return the id of the stranded VM that *reference* names, optionally only on *node*.

        With *live_first*, return None if it also matches a VM on a reachable or connected node.

        Raises VmInvalidError if the reference is ambiguous.
        """

        def records_matching_reference(records: Mapping[VmId, VmRecord]) -> dict[VmId, VmRecord]:
            return {
                id: record
                for id, record in records.items()
                if matches_vm(reference, id, record.name)
                and self._is_meant(reference, record.name)
                and self._matches_node(node, record.node, record.node_name)
            }

        seen = self._peers.round_trips()
        # Every forwarded call asks, so the id of a connected node's VM must cost no search.
        listed = self._catalog.view().get(VmId(short_name(reference)))
        if live_first and listed is not None and listed.node in seen and not listed.missing:
            return None
        in_touch = [one for one in self._neighbours.cached() if one.node.id in seen]
        if not records_matching_reference(
            self._stranded_records(in_touch) if live_first else self._catalog.view()
        ):
            return None
        neighbours = await self._neighbours.query_all()
        found = records_matching_reference(
            self._stranded_records(neighbours, by_session=live_first)
        )
        if live_first and self._matches_live_vm(reference, node, neighbours):
            return None
        if len(found) > 1:
            places = sorted(f"{one.name}@{one.node_name}" for one in found.values())
            raise VmInvalidError(
                f"ambiguous VM reference {reference}",
                why=f"the reference matches {', '.join(places)}",
                remedy="use NAME@NODE or the VM's id",
            )
        return next(iter(found), None)

    def _matches_live_vm(self, reference: str, node: str, neighbours: Sequence[Neighbour]) -> bool:
        """Return whether *reference* matches a VM on a reachable node.

        This applies with *node* too: a reinstalled host has the name of the lost node.
        """
        own = self._neighbours.own
        if self._matches_node(node, own.id, own.name) and any(
            self._is_meant(reference, vm.name) for vm in matching_vms(self._inventory, reference)
        ):
            return True
        return any(
            matches_vm(reference, vm["id"], vm["name"]) and self._is_meant(reference, vm["name"])
            for one in neighbours
            if one.state == "answers" and self._matches_node(node, one.node.id, one.node.name)
            for vm in one.vms
        )

    def _is_meant(self, reference: str, name: str) -> bool:
        """Return False if the VM *name* matches by an id prefix that is another VM's name."""
        if not may_be_prefix(reference) or is_name(reference, name):
            return True
        return not (self._is_name_here(reference) or self._site_with(reference))

    def _is_name_here(self, reference: str) -> bool:
        return as_name(reference).lower() in map(str.lower, self._vm_names().values())

    def _site_with(self, reference: str) -> str:
        """Return the other site that has a VM of this name, if any."""
        vms = away_vms(self._catalog.cluster).values()
        return next((vm.site for vm in vms if is_name(reference, vm.name)), "")

    def _vm_names(self) -> dict[VmId, str]:
        """Return the names of the cluster's VMs by id."""
        names = {id: record.name for id, record in self._catalog.view().items()}
        for one in self._neighbours.cached():
            names |= {vm["id"]: vm["name"] for vm in one.vms if one.state == "answers"}
        return names | {id: vm.name for id, vm in self._inventory.vms.items()}

    def _matches_node(self, reference: str, id: str, name: str) -> bool:
        """Return whether *reference* is a node's name or else id prefix; an empty one matches any."""
        if reference.lower() in ("", id, name.lower()):
            return True
        nodes = (self._neighbours.own, *self._peers.all_nodes())
        return id.startswith(reference) and all(one.name.lower() != reference for one in nodes)

    async def resolve_id(self, reference: str) -> VmId:
        """Resolve a reference to a VM's id, preferring a stranded VM. Raises VmError."""
        if "@" in reference:
            name, _, node = reference.rpartition("@")
            if id := await self.find(name, node, live_first=False):
                return id
        elif id := await self.find(reference, live_first=False):
            return id
        if not self._is_name_here(reference) and (site := self._site_with(reference)):
            raise VmNotFoundError(
                f"there is no VM {as_name(reference)} at this site",
                why=f"the VM of that name has moved to site {site}",
                remedy="if that site is lost, use `novacron site promote`; for a VM whose id begins like this, give more of its id",
                missing="vm",
            )
        names = self._vm_names()
        ids = {id: id for id in names}
        return find(reference, ids, names.__getitem__, "VM", "novacron vm list")

    def unavailable_error(self, id: VmId) -> VmError:
        """Return the error for an operation that needs a stranded VM's node."""
        record = self._catalog.view()[id]
        return VmUnresponsiveError(
            f"{record.name} is on {record.node_name}, which {self._why_node_lacks_vm(record)}",
            remedy=self._recovery_advice(record),
        )

    async def list(
        self, neighbours: Sequence[Neighbour], projects: Collection[str] | None = None
    ) -> list[responses.VmSummary]:
        """Return summaries of the stranded VMs: all, or those of *projects*."""
        records = self._stranded_records(neighbours, projects)
        listed = {}
        for id, record in records.items():
            with suppress(VmError):
                listed[id] = self._vm_list_entry(record)
        waits, outcomes = await self._foresee(
            {id: records[id] for id in listed}, neighbours, projects
        )
        for id, vm in listed.items():
            record, outcome = records[id], outcomes.get(id, FailoverOutcome())
            wait = waits.get(id, _Wait("fail-over is not enabled", "it is not enabled"))
            if wait.needs_taker:
                waiting, vm["exposed"] = wait.why, wait.cause
            elif record.obstacle:
                waiting = f"{self._who_can_run(record)} can run the VM: {record.obstacle}"
            elif outcome.node:
                waiting = f"the VM is about to fail over to {outcome.node}"
            elif outcome.why:
                waiting = f"the VM cannot fail over: {outcome.why}"
                if outcome.why == STOPPED_REPLICA:
                    waiting = f"{outcome.why}; {self._recovery_advice(record)}"
            elif wait.why and not (wait.cause or wait.long_lease_end):
                waiting = wait.why
            else:
                advice = self._recovery_advice(record, has_lease=bool(wait.long_lease_end))
                waiting = f"{wait.why}; {advice}"
            vm["why"] = f"{record.node_name} {self._why_node_lacks_vm(record)}; {waiting}"
            vm["stranded"] = True
            if not record.obstacle and (shown := self._shown_wait(record, wait)):
                vm["failover_wait"] = shown.to_json()
        return [*listed.values()]

    def _who_can_run(self, record: VmRecord) -> str:
        """A taker of a replica is named alike, whether it was lost before its first record or after."""
        is_only_copy = record.replicated and not record.holder
        may_return = not (record.missing or self._catalog.is_removed(record.node))
        return f"only {record.node_name}" if is_only_copy and may_return else "no other node"

    def _shown_wait(self, record: VmRecord, wait: _Wait) -> Wait | None:
        if wait.why != BEING_TAKEN:
            return wait.shown
        pools = (one for one in self._pools.all() if one.shared and one.name in record.pool_ids)
        fences = {self._fence.guards.fences.of_pool(one).kind for one in pools}
        return Wait("lock_out") if "storage" in fences else None

    async def fates(
        self, neighbours: Sequence[Neighbour], projects: Collection[str] | None = None
    ) -> dict[VmId, AffectedVm]:
        """Return what becomes of the VMs that :meth:`list` shows, by id."""
        records = self._stranded_records(neighbours, projects)
        outlook = await self._recent_outlook(records, neighbours, projects)
        found = {}
        for id, record in records.items():
            wait = outlook.waits.get(id, _Wait())
            outcome = outlook.outcomes.get(id, FailoverOutcome())
            holder = self._catalog.name_of(record.holder) if record.replicated else ""
            vm = AffectedVm(
                id,
                record.name,
                "imminent" if outcome.node or wait.why else "pending",
                is_recoverable=not (record.obstacle or wait.needs_taker),
                replica_node=holder or None,
            )
            if record.spec.get("wanted") != "running":
                vm = vm._replace(fate="was_stopped")
            elif not record.fails_over:
                vm = vm._replace(fate="no_failover")
            elif why := record.obstacle or outcome.why or wait.cause:
                vm = vm._replace(fate="blocked", why=why)
            elif wait.long_lease_end is not None:
                vm = vm._replace(fate="leased", at=wait.long_lease_end)
            elif wait.why == _LEASE_RENEWED:
                vm = vm._replace(fate="leased")
            found[id] = vm
        return found

    async def _recent_outlook(
        self,
        records: Mapping[VmId, VmRecord],
        neighbours: Sequence[Neighbour],
        projects: Collection[str] | None,
    ) -> _Outlook:
        """Like :meth:`_foresee`, but empty if that is slow; a costly result serves later calls."""
        key, now = frozenset(records), trio.current_time()
        self._outlooks = {ids: one for ids, one in self._outlooks.items() if now < one.expires}
        if key in self._outlooks:
            return self._outlooks[key]
        waits: Mapping[VmId, _Wait] = {}
        outcomes: Mapping[VmId, FailoverOutcome] = {}
        with trio.move_on_after(FORECAST_SECONDS) as deadline:
            waits, outcomes = await self._foresee(records, neighbours, projects)
        expires = trio.current_time() + FORECAST_REUSE_SECONDS
        outlook = _Outlook(expires, waits, outcomes)
        if outcomes or deadline.cancelled_caught:
            self._outlooks[key] = outlook
        return outlook

    async def _foresee(
        self,
        records: Mapping[VmId, VmRecord],
        neighbours: Sequence[Neighbour],
        projects: Collection[str] | None,
    ) -> tuple[Mapping[VmId, _Wait], Mapping[VmId, FailoverOutcome]]:
        """Return what each fail-over VM waits for, and where those that are free would go."""
        protected = {id: record for id, record in records.items() if record.fails_over}
        owners = await self._read_owners() if protected else None
        by_owner: dict[tuple[str, str | None, bool], _Wait] = {}
        waits, free = {}, []
        for id, record in protected.items():
            key = record.node, owners.get(id) if owners else None, _moves_by_replica(record)
            if key not in by_owner:
                by_owner[key] = self._why_no_takeover(id, record, owners)
            waits[id] = by_owner[key]
            if not waits[id].why and not record.obstacle:
                with suppress(VmError):
                    free.append(self._vm_list_entry(record))
        if not free:
            return waits, {}
        # Room depends on the VMs of all projects.
        hosts = neighbours if projects is None else self._neighbours.cached()
        lost = {records[vm["id"]].node for vm in free}
        survivors = await self._forecast.query_survivors(hosts, lost)
        return waits, await self._forecast.place_vms(free, survivors)

    async def view(self, id: VmId) -> responses.Vm | None:
        """Return a stranded VM's details as ``vm show`` does, or None if it is not stranded."""
        record = self._catalog.view().get(id)
        if record is None or id in self._inventory.vms:
            return None
        for listed in await self.list(self._neighbours.cached()):
            if listed["id"] == id:
                shown = details(listed, record.vm(), None, {}, "")
                return shown | {"console_log": "", "possible_loss_seconds": None}
        return None

    def _vm_list_entry(self, record: VmRecord) -> responses.VmSummary:
        replica: responses.ReplicaView | None = None
        if record.replicated:
            holder = self._catalog.name_of(record.holder) or None
            replica = {"node": holder, "copied_at": None, "sent_bytes": 0, "why": record.obstacle}
        return summary(record.vm(), self._power, "", "") | {
            "state": "unknown",
            "node": record.node_name,
            "pending_rollback": "",
            "exposed": record.obstacle if record.fails_over else "",
            "replica": replica,
        }

    async def _read_owners(self) -> dict[str, str] | None:
        """Return the owner of each fail-over VM, or None without a quorum."""
        engine = self._fence.engine
        if engine is not None and engine.has_lease():
            with trio.move_on_after(2 * QUERY_TIMEOUT_SECONDS), suppress(StateError):
                return await engine.current_owners()
        return None

    def _why_no_takeover(
        self, id: str, record: VmRecord, owners: Mapping[str, str] | None
    ) -> _Wait:
        engine = self._fence.engine
        if engine is not None and (why := engine.why_unavailable()):
            return _Wait(f"fail-over is off: {why}", why)
        if engine is None or owners is None:
            return _Wait(
                "the VM cannot fail over without a quorum", "there is no quorum", Wait("quorum")
            )
        owner = owners.get(id)
        if owner is None and self._catalog.is_removed(record.node):
            return _Wait()
        if owner is None:
            why = "fail-over was suspended, e.g. for a task, or was turned on after its last start"
            return _Wait(f"the VM's {why}", why, Wait("task"))
        if owner in engine.detector.unconfirmed_nodes():
            why = "too many nodes became unreachable at once"
            return _Wait(f"fail-over is suspended because {why}", why, Wait("silent_nodes"))
        if owner in engine.detector.awaited_nodes():
            why = "fail-over waits while nodes return from an outage or overload"
            seconds = engine.detector.awaited_seconds_left(owner)
            return _Wait(why, why, timed_wait("returning_nodes", seconds))
        is_lost, lease = owner in engine.detector.failed_nodes(), engine.detector.lease_wait(owner)
        if (is_lost or lease) and owner not in ("", record.node) and _moves_by_replica(record):
            taker = self._catalog.name_of(owner)
            why = f"{taker} took the VM over from its replica, and is down too"
            return _Wait(f"{why}; only {taker} can run the VM", why, needs_taker=True)
        if not owner or is_lost:
            return _Wait()
        if lease is None:
            is_same = owner == record.node
            return _Wait(_LEASE_RENEWED, shown=Wait("lease")) if is_same else _Wait(BEING_TAKEN)
        if not lease.is_long:
            return _Wait(AWAITING_LEASE, shown=timed_wait("lease", lease.seconds_left))
        minutes = max(1, round(lease.seconds_left / 60))
        left = "a minute" if minutes == 1 else f"{minutes} minutes"
        why = f"after a clean stop, the VM fails over in about {left}, unless its node returns"
        return _Wait(why, shown=timed_wait("planned_stop", lease.seconds_left))

    def _recovery_advice(self, record: VmRecord, *, has_lease: bool = False) -> str:
        if record.obstacle and record.missing:
            return f"import a backup, and remove this entry: novacron vm recover {record.name} --forget"
        if record.obstacle:
            return f"bring {record.node_name} back; no other node can run the VM: {record.obstacle}"
        target = (record.replicated and self._catalog.name_of(record.holder)) or "NODE"
        command = f"novacron vm recover {record.name} --on {target}"
        # A removal does not end the long lease, under which the VM may still run.
        if not has_lease and (record.missing or self._catalog.is_removed(record.node)):
            return f"recover the VM: {command}"
        return f"if {record.node_name} is off: {command} --node-is-off"

    def _why_node_lacks_vm(self, record: VmRecord) -> str:
        if self._catalog.is_removed(record.node):
            return "was removed"
        return "has no record of the VM" if record.missing else "is unreachable"
