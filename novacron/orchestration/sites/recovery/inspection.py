"""Finds out, on a copy's holder, what VM a round would become here and what it would lack."""

from __future__ import annotations

import contextlib
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any, ClassVar, Final

from pydantic import Field

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.lesser_cpu import is_note_on_boot, notes_on_boot
from novacron.orchestration.networks.promises import published_ports
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.networks.requests import CreateNetwork
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.copies import rules
from novacron.orchestration.sites.copies.directory import holder_lost_error
from novacron.orchestration.sites.copies.reception import parse_notes
from novacron.orchestration.sites.copies.records import Copy, Policy
from novacron.orchestration.sites.copies.wiring import CopyServices
from novacron.orchestration.sites.recovery import adaptation
from novacron.orchestration.sites.recovery.adaptation import Adapted, Former, Terms
from novacron.orchestration.sites.recovery.messages import Maps, Outcome
from novacron.orchestration.sites.recovery.overflow import Overflow, Staying
from novacron.orchestration.sites.recovery.selection import Candidate
from novacron.orchestration.sites.recovery.steps import NodeSteps, Step, for_each
from novacron.orchestration.vms.blueprint import new_mac
from novacron.parsing.project_names import project_of
from novacron.parsing.text import format_size
from novacron.record import Record
from novacron.tasks.traits import Holding, Traits
from novacron.units import VmId
from novacron.vm.errors import VmCapacityError, VmConflictError, VmNotFoundError
from novacron.vm.networks.drivers import driver_of
from novacron.vm.site_copies.copy import SiteCopy
from novacron.vm.site_copies.restoring import estimate_space
from novacron.vm.spec import Nic, Vm

INSPECT_SECONDS: Final = 300.0


class TrialStep(Step):
    KIND = "site.step.test"
    TRAITS = Traits(
        title="Booting the copy of {} for a test",
        report="plain",
        resource=None,
        visible_to="no member",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=Holding(
            effect="none",
            pools="all",
            needs_whole_disks=True,
            displaces_view=True,
            failover="suspended",
            is_brief=False,
            despite_rollback=False,
        ),
    )
    BORROWS_MACS: ClassVar[bool] = True
    key: str
    round: str
    networks: dict[str, str]
    """The isolated network for each that the VM would join. A NIC without one is left out."""
    timeout_seconds: float
    maps: Maps = Field(default_factory=Maps)


class Inspect(PeerMessage):
    keys: tuple[str, ...]
    at: float | None = None
    running: tuple[str, ...] | None = None
    """The ids of the VMs that are to start. None: those that ran at the other site."""
    ends_tests: bool = False
    """A test holds the MACs, the subnets and the memory that the real VMs need."""
    is_partners: bool = False
    """Whether the other site asks, which may end only the tests of its own copies."""
    rounds: dict[str, str] = {}  # noqa: RUF012
    """By the VM's id, the only round that will do."""
    maps: Maps = Field(default_factory=Maps)


class Finding(PeerMessage):
    key: str
    id: VmId
    name: str
    node: str
    node_name: str
    refusal: str = ""
    """Why it cannot become a VM here."""
    round: str = ""
    copied_at: float | None = None
    after: tuple[str, ...] = ()
    runs: bool = False
    subnets: dict[str, tuple[str, ...]] = {}  # noqa: RUF012
    """By the networks that it would join, the subnets that they have at the other site."""
    missing_networks: tuple[CreateNetwork, ...] = ()
    obstacles: tuple[str, ...] = ()
    """Why it could not start."""
    notes: tuple[str, ...] = ()
    memory_bytes: int = 0
    cpus: int = 0
    crowding: str = ""
    """Why the holder has no room to start it, unless another node has."""
    faults: str = ""
    """What the VM would suffer on a holder that has room for it."""
    machine: Vm | None = None
    """If the holder has no room or has faults, the VM for which a node is needed."""
    start_on: str = ""
    start_on_name: str = ""
    """The node that starts it instead."""
    arriving: Vm | None = None
    """The VM as it would be here. A holder of release 290191266 sends none."""
    ports: tuple[str, ...] = ()
    """Those that it publishes at the other site."""

    @property
    def holder(self) -> Node:
        return Node(self.node, self.node_name)

    @property
    def candidate(self) -> Candidate:
        return Candidate(self.id, self.name, after=self.after)

    def outcome(self, why: str = "") -> Outcome:
        """Return the planned outcome, or with *why* a failed one."""
        why = why or self.refusal
        return Outcome(
            id=self.id,
            name=self.name,
            node=self.start_on_name or self.node_name,
            copied_at=self.copied_at,
            state="failed" if why else "running" if self.runs else "stopped",
            why=why,
            notes=self.notes,
        )

    def plan(self) -> Outcome:
        reasons = filter(None, (*self.obstacles, self.crowding))
        return self.outcome("; ".join(reasons) if self.runs else "")


class Findings(PeerMessage):
    found: tuple[Finding, ...]


class Label(PeerMessage):
    name: str
    tags: tuple[str, ...]
    pools: tuple[str, ...] = ()
    """Empty from a holder of release b6d326f0, which ignores a request's maps."""
    networks: tuple[str, ...] = ()
    copied_at: float | None = None


class Labels(PeerMessage):
    by_key: dict[str, Label]


INSPECT: Final = PeerCall("site.inspect", Inspect, Findings)
LABELS: Final = PeerCall("site.labels", Inspect, Labels)


class Source(Record):
    """A round, with the terms on which it becomes a VM."""

    copy: Copy
    stored: SiteCopy
    original: Vm
    ran: bool
    terms: Terms
    definitions: Sequence[dict[str, Any]]
    pool_map: dict[str, str]
    disk_pools: dict[str, str]
    """The exceptions from the map, by a disk's id."""
    notes: Sequence[str]

    def in_pools(self) -> Vm:
        """Return the original with this site's pools."""
        vm, pools = self.original, self.pool_map
        disks = tuple(
            disk.model_copy(update={"pool": self.disk_pools.get(disk.id, pools[disk.pool])})
            for disk in vm.disks
        )
        return vm.model_copy(update={"pool": pools[vm.pool], "disks": disks})

    def adapt(self, vm: Vm) -> Adapted:
        return adaptation.adapt(vm, self.terms, self.definitions)


class Inspector:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        copies: CopyServices,
        steps: NodeSteps,
        overflow: Overflow,
    ) -> None:
        self._host, self._cluster, self._own = host, context.cluster, context.own
        self._copies, self._steps, self._overflow = copies, steps, overflow
        INSPECT.serve(context.peers, self._inspect_here)
        LABELS.serve(context.peers, self._labels_here)

    async def labels(self, copies: Sequence[Copy], at: float | None) -> dict[str, Label]:
        """Return, by key, what the VMs were called and used in the last round up to *at*."""
        labels: dict[str, Label] = {}

        async def ask(holder: str) -> None:
            request = Inspect(keys=tuple(one.key for one in copies if one.holder == holder), at=at)
            with contextlib.suppress(NovaCronError):  # The inspection reports a lost holder.
                found = await self._steps.call(
                    holder, LABELS, self._labels_here, request, INSPECT_SECONDS
                )
                labels.update(found.by_key)

        await for_each({one.holder for one in copies}, ask)
        return labels

    async def _labels_here(self, node: str, request: Inspect) -> Labels:
        found = {}
        for key in request.keys:
            with contextlib.suppress(NovaCronError):  # It had no round yet.
                copy = await self._copies.holder.read(key)
                round, copied_at = await self._choose_round(copy, request)
                vm = (await self._copies.holder.stored(copy).manifest(round)).vm
                found[key] = _label(vm).model_copy(update={"copied_at": copied_at})
        return Labels(by_key=found)

    async def inspect(self, copies: Sequence[Copy], request: Inspect) -> list[Finding]:
        """Ask the holders of *copies*. One that does not answer refuses only its own."""
        by_holder = defaultdict(list)
        for copy in copies:
            by_holder[copy.holder].append(copy)
        found: list[Finding] = []

        async def ask(holder: str) -> None:
            # The largest first, since small VMs find room elsewhere more easily.
            held = sorted(by_holder[holder], key=lambda one: -one.memory_bytes)
            own = request.model_copy(update={"keys": tuple(copy.key for copy in held)})
            try:
                answer = await self._steps.call(
                    holder, INSPECT, self._inspect_here, own, INSPECT_SECONDS
                )
            except NovaCronError as exc:
                is_up = self._copies.copies.is_holder_up(held[0])
                found.extend(refused(one, exc if is_up else holder_lost_error(one)) for one in held)
            else:
                found.extend(answer.found)

        await for_each(by_holder, ask)
        return await self._with_other_nodes(found)

    async def _with_other_nodes(self, found: list[Finding]) -> list[Finding]:
        """Find a node for each VM that its holder has no room for, or a fault that it would suffer."""
        crowded = [one.machine for one in found if one.machine and not one.faults]
        hit = [one.machine for one in found if one.machine and one.faults]
        if not (crowded or hit):
            return found
        staying = [
            Staying(one.name, one.node, one.memory_bytes, one.cpus)
            for one in found
            if one.runs and not one.crowding and not one.obstacles
        ]
        nodes = await self._overflow.place(crowded, hit, staying)

        def placed(one: Finding) -> Finding:
            if (node := nodes.get(one.id)) is None or node.id == one.node:
                why = (
                    one.crowding and f"no node has room for it; on {one.node_name}: {one.crowding}"
                )
                stays = f"no better node can take it, though on {one.node_name} {one.faults}"
                notes = (*one.notes, stays) if one.faults else one.notes
                return one.model_copy(update={"crowding": why, "notes": notes})
            changes = {"start_on": node.id, "start_on_name": node.name, "crowding": ""}
            notes = tuple(note for note in one.notes if not is_note_on_boot(note, one.node_name))
            if one.machine is not None:
                notes += tuple(self._overflow.notes_on_boot(one.machine, node))
            return one.model_copy(update={**changes, "notes": notes})

        return [*map(placed, found)]

    async def _inspect_here(self, node: str, request: Inspect) -> Findings:
        pairings = {key.partition("/")[0] for key in request.keys}
        for trial in self._steps.active(TrialStep) if request.ends_tests else ():
            if not request.is_partners or trial.key.partition("/")[0] in pairings:
                await self._steps.cancel_test(trial.parent)
        await self._cluster.refresh()
        found, running = [], [*self._host.power.running()]
        space: Counter[str] = Counter()
        async with contextlib.AsyncExitStack() as quota:
            for key in request.keys:
                copy = await self._copies.holder.read(key)
                try:
                    found.append(await self._examine(copy, request, running, quota, space))
                except NovaCronError as exc:
                    found.append(refused(copy, exc))
        return Findings(found=tuple(found))

    async def _examine(
        self,
        copy: Copy,
        request: Inspect,
        running: list[Vm],
        quota: contextlib.AsyncExitStack,
        space: Counter[str],
    ) -> Finding:
        """Adds the VM to *quota*, *space* and, if it is to start, *running*: the next finds less."""
        round, copied_at = await self._choose_round(copy, request)
        source, admission = await self.source(copy.key, round, request.maps), self._host.admission
        vm, missing, notes = source.adapt(source.in_pools())
        notes += source.notes
        self.check_absent(vm.id, vm.name)
        connected = tuple(
            self._with_free_identity(vm, nic, source, request, notes)
            for nic in vm.nics
            if nic.network not in missing
        )
        present = vm.model_copy(update={"nics": connected})
        await admission.admit_stopped(present)
        await quota.enter_async_context(
            admission.projects.reserving(present, f"cannot accept {vm.name}")
        )
        notes += await self._notes_on_space(source, round, vm, space)
        notes += await notes_on_boot(self._host.hypervisor, vm, self._own.name)
        runs = source.ran if request.running is None else vm.id in request.running
        # Without its size: another node can make up for that.
        obstacles = await admission.before_start(
            present.model_copy(update={"memory_bytes": 0, "cpus": 0})
        )
        crowding = faults = ""
        if runs and not obstacles:
            try:
                admission.capacity.check_free(vm, running, with_caches=False, uses_reserve=True)
                running.append(vm)
            except VmCapacityError as exc:
                crowding = str(exc)
            else:
                faults = await admission.faults_for(present)
        theirs = {one["name"]: one["subnets"] for one in source.definitions}
        subnets = {
            driver_of(new).network_name: tuple(theirs.get(old.network, ()))
            for old, new in zip(source.original.nics, vm.nics, strict=True)
        }
        changes = {"name": vm.name, "round": round, "copied_at": copied_at, "after": vm.after}
        return _finding(copy).model_copy(
            update={
                **changes,
                "runs": runs,
                "memory_bytes": vm.memory_bytes,
                "cpus": vm.cpus,
                "crowding": crowding,
                "faults": faults,
                "machine": present if crowding or faults else None,
                "arriving": vm.model_copy(update={"snapshots": (), "current": None}),
                "ports": tuple(published_ports(source.original)),
                "subnets": subnets,
                "missing_networks": tuple(missing.values()),
                "obstacles": tuple(obstacles),
                "notes": tuple(dict.fromkeys(notes)),
            }
        )

    async def _notes_on_space(
        self, source: Source, round: str, vm: Vm, taken: Counter[str]
    ) -> list[str]:
        """An estimate refuses no VM. Raises VmError for a pool that is missing or unavailable."""
        pools, notes = self._host.pools, []
        for pool, needed in (await estimate_space(source.stored, round, vm)).items():
            left = max(0, (await pools.space(pools.get(pool))).free_bytes - taken[pool])
            taken[pool] += needed
            if needed > left:
                effect = (
                    "it can run, but its disks are merged with the copy's data only once there is room"
                    if pool == source.copy.pool
                    else "they may not fit"
                )
                notes.append(
                    f"its disks need about {format_size(needed)} in pool {pool}, which has {format_size(left)} left for them: {effect}"
                )
        return notes

    def _with_free_identity(
        self, vm: Vm, nic: Nic, source: Source, request: Inspect, notes: list[str]
    ) -> Nic:
        """Return *nic* without what another VM has here, which its installation would replace.

        Raises VmConflictError if a switch would cost a VM the address that it left with.
        """
        try:
            self._host.admission.networks.check_addresses(
                vm.model_copy(update={"nics": (nic,)}), ""
            )
        except VmConflictError as exc:
            if request.is_partners and adaptation.former_nic(nic, source.terms):
                raise VmConflictError(
                    f"cannot give {vm.name} its former address",
                    why=exc.why,
                    remedy="at that site, delete the VM that has it, or change it with `novacron vm nic edit`",
                ) from exc
            notes.append(f"it gets another address: {exc.why}")
            return nic.model_copy(update={"mac": new_mac(), "ipv4": None, "ipv6": None})
        return nic

    async def _choose_round(self, copy: Copy, request: Inspect) -> tuple[str, float]:
        rounds, at = (await self._copies.holder.rounds(copy.key)).rounds, request.at
        if (wanted := request.rounds.get(copy.vm_id)) and not (
            rounds := tuple(one for one in rounds if one.id == wanted)
        ):
            raise VmNotFoundError(
                f"the copy of {copy.name} lacks the last round of the switch",
                remedy="run the switch again",
                missing="site_round",
            )
        # By arrival: a site that was taken over could date its rounds back.
        early = [one for one in rounds if at is None or one.received_at <= at]
        if not early:
            raise VmNotFoundError(
                f"the copy of {copy.name} has no round" + (" up to that time" if rounds else ""),
                why="" if rounds else "its first round has not completed",
                remedy="see `novacron site status`",
                missing="site_round",
            )
        last = early[-1]
        return last.id, min(last.received_at, max(0.0, last.taken_at - copy.clock_offset_seconds))

    def check_absent(self, id: VmId, name: str) -> None:
        """Raise VmConflictError if a node of this site has the VM, also one that is down."""
        record = self._cluster.view(VMS).get(id)
        if id in self._host.inventory.vms or record is not None:
            place = f" on {record.node_name}" if record else ""
            raise VmConflictError(
                f"cannot accept {name}",
                why=f"this site still has the VM{place}",
                remedy=f"wait until that node has moved it to the trash; if the node is lost for good, see `novacron vm recover {name} --forget`",
            )

    async def source(self, key: str, round: str, chosen: Maps) -> Source:
        """Call on the holder. Raises NovaCronError."""
        copy = await self._copies.holder.read(key)
        stored = self._copies.holder.stored(copy)
        manifest = await stored.manifest(round)
        vm, pairing = manifest.vm, self._copies.sites.pairing(copy.pairing)
        if (sent := parse_notes(manifest).policy) is not None:
            copy = copy.model_copy(update={"policy": sent.stored()})
        terms = adaptation.with_chosen_networks(
            vm, self.terms(pairing, vm, copy.policy), chosen.networks
        )
        notes = parse_notes(manifest)
        definitions = [one.model_dump(mode="json") for one in notes.networks]
        present = {pool.name for pool in self._host.pools.all()}
        terms, lost = adaptation.without_lost_pools(vm, terms, present, copy.pool)
        pools = adaptation.pool_map(vm, terms, copy.pool)
        for theirs in pools.keys() & chosen.pools.keys():
            rules.check_pool(pairing, chosen.pools[theirs])
            pools[theirs] = chosen.pools[theirs]
        disks = adaptation.former_disk_pools(vm, terms, chosen.pools)
        remarks = [
            f"{copy.holder_name} lacks its former pool {pool}, so pool {copy.pool} takes that place"
            for pool in sorted(lost)
            if copy.pool in (*pools.values(), *disks.values())
        ]
        return Source(copy, stored, vm, notes.running, terms, definitions, pools, disks, remarks)

    def terms(self, pairing: Pairing, vm: Vm, policy: Policy) -> Terms:
        project = self._cluster.view(PROJECTS).get(project_of(vm.name))
        record = self._cluster.view(PRIMARIES).get(vm.id)
        # Another site than the one that it went to could claim the id, and so its rights.
        is_back = record is not None and (record.former or {}).get("pairing") == pairing.id
        return Terms(
            site=pairing.name,
            grants=pairing.grants,
            policy=policy,
            allows=project.allows if project else (),
            networks=dict(self._cluster.view(NETWORKS)),
            former=Former.model_validate(record.former) if record and is_back else None,
            max_cpu_shares=project.max_cpu_shares if project else 0,
        )


def _label(vm: Vm) -> Label:
    peers = [rule.peer_network for rule in vm.firewall.rules] if vm.firewall else []
    networks = {*(driver_of(nic).network_name for nic in vm.nics), *filter(None, peers)}
    pools = {vm.pool, *(disk.pool for disk in vm.disks)}
    return Label(name=vm.name, tags=vm.tags, pools=tuple(pools), networks=tuple(networks))


def _finding(copy: Copy) -> Finding:
    return Finding(
        key=copy.key, id=copy.vm_id, name=copy.name, node=copy.holder, node_name=copy.holder_name
    )


def refused(copy: Copy, error: NovaCronError) -> Finding:
    return _finding(copy).model_copy(update={"refusal": str(error)})
