"""Gives each VM of an import a node: the scheduler ranks the nodes, and the best one admits it.

A VM that needs something is left at its source, so only the others count against the later ones.
"""

from __future__ import annotations

import contextlib
from collections import ChainMap, Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from pydantic import Field

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import ERRORS_BY_CODE, Node, Peers, encode_error
from novacron.orchestration.host import Host
from novacron.orchestration.imports.sources.planner import Plan, Planner, Space, unlisted_vm
from novacron.orchestration.imports.sources.registry import SourceRegistry
from novacron.orchestration.imports.sources.requests import MAX_WAVE_VMS, ImportFromSource
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.scheduler.service import Scheduler
from novacron.placement.hosts import Host as Candidate
from novacron.placement.hosts import Need
from novacron.record import Record
from novacron.vm.errors import VmCapacityError, VmError
from novacron.vm.sources.model import SourceDisk
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron.placement.core import Fleet

SHARES_SPEC_VERSION: Final = 13
"""Of the first release that imports a VM for another node."""
MAX_REFUSALS: Final = 5
"""Of one VM, for other reasons than room. More nodes would only say the same."""
MAX_LISTED_REASONS: Final = 4


class AdmitImport(PeerMessage):
    request: ImportFromSource
    vm: Vm
    disks: tuple[SourceDisk, ...]
    earlier: tuple[Vm, ...] = ()
    """The VMs of the same import that will run on the node before this one."""
    promised_bytes: dict[str, int] = Field(default_factory=dict)
    """By pool, what the import's earlier VMs will take."""
    logs_in: bool = False
    """Whether the node has yet to prove that it can use the source."""


class ImportAdmission(PeerMessage):
    refusals: tuple[dict[str, str], ...] = ()
    warnings: tuple[str, ...] = ()
    spaces: tuple[Space, ...] = ()


ADMIT: Final = PeerCall("source.admit", AdmitImport, ImportAdmission)


class _Verdict(Record):
    refusals: Sequence[NovaCronError] = ()
    warnings: Sequence[str] = ()
    spaces: Sequence[Space] = ()


class _Placed(Record):
    vm: Vm
    node: str
    spaces: Sequence[Space]


class _Wave:
    """What placing the VMs of one import has decided and learned so far."""

    def __init__(self, request: ImportFromSource, *, together: bool) -> None:
        self.request = request
        self.together = together
        self.placed: list[_Placed] = []
        self.logins: dict[str, NovaCronError | None] = {}
        """By node: why it could not be asked or cannot use the source; None if it can."""

    def promised_bytes(self, node: str) -> Counter[str]:
        spaces = [
            space
            for one in self.placed
            for space in one.spaces
            if one.node == node or space.is_shared
        ]
        staged = sorted((one for one in spaces if one.is_staged), key=lambda one: -one.size_bytes)
        promised: Counter[str] = Counter()
        # A VM has left the staging pool before it gives its turn to the next.
        for space in (
            *staged[: self.request.parallel - 1],
            *(one for one in spaces if not one.is_staged),
        ):
            promised[space.pool] += space.size_bytes
        return promised


class Placement:
    def __init__(
        self,
        host: Host,
        peers: Peers,
        neighbours: Neighbours,
        scheduler: Scheduler,
        registry: SourceRegistry,
        planner: Planner,
    ) -> None:
        self._projects = host.admission.projects
        self._peers = peers
        self._neighbours = neighbours
        self._scheduler = scheduler
        self._registry = registry
        self._planner = planner
        ADMIT.serve(peers, self._admit_for_peer)

    def required_node(self, request: ImportFromSource) -> Node | None:
        """Return the only node that may get the VMs, if there is one. Raises VmError."""
        if request.node:
            return self._neighbours.find(request.node)
        return None if self._peers.all_nodes() else self._neighbours.own

    async def place(
        self, plans: Sequence[Plan], request: ImportFromSource, *, together: bool = True
    ) -> None:
        """Give each plan with a VM its node, or its needs. Unless *together*, each as if alone."""
        vms = [plan.vm for plan in plans if plan.vm is not None]
        if not vms:
            return
        wave, required = _Wave(request, together=together), self.required_node(request)
        holders = ChainMap({}, await self._planner.holders_of_identities())
        fleet, needs = None, dict[str, Need]()
        if required is None:
            fleet, needs = await self._scheduler.survey_for(vms, self._why_barred)
        # Reserving for a moment is the only way to learn whether the VMs fit their quota together.
        async with contextlib.AsyncExitStack() as reserved:
            for plan in plans:
                if (vm := plan.vm) is None:
                    continue
                if len(wave.placed) >= MAX_WAVE_VMS:
                    refuse_as_too_many(plan)
                    continue
                claimed = holders.new_child()
                if any(one.vm.name.lower() == vm.name.lower() for one in wave.placed):
                    why = f"another of these VMs is also named {vm.name}"
                    plan.refuse(why, "import it by itself, with --name")
                await self._planner.check_cluster(plan, request, claimed)
                if required is not None:
                    verdict = await self._ask(wave, plan, required)
                    plan.needs += verdict.refusals
                    plan.node = required
                else:
                    assert fleet is not None
                    verdict = await self._choose(wave, plan, fleet, needs[vm.id])
                plan.warnings += verdict.warnings
                if plan.needs or not together or len(vms) == 1:
                    continue
                with plan.noting():
                    await reserved.enter_async_context(self._projects.reserving(vm, plan.what))
                    assert plan.node is not None
                    holders.update(claimed.maps[0])
                    wave.placed.append(_Placed(vm, plan.node.id, verdict.spaces))
                    if fleet is not None:
                        index = [host.id for host in fleet.hosts].index(plan.node.id)
                        if fleet.has_room(needs[vm.id], index):
                            fleet.add_vm(needs[vm.id], index)

    def _why_barred(self, host: Candidate) -> str:
        is_older = host.spec_version < SHARES_SPEC_VERSION and host.id != self._neighbours.own.id
        return "its release cannot import VMs for other nodes" if is_older else ""

    async def _choose(self, wave: _Wave, plan: Plan, fleet: Fleet, need: Need) -> _Verdict:
        """Ask the nodes that suit the VM, best first. If none admits it, note why."""
        decision = fleet.decide(need)
        hosts = {one.host.id: one.host for one in decision.candidates}
        if not wave.request.runs:
            # It stays stopped, so any node may store it; but rather one on which it can start.
            decision = fleet.decide(need.while_stopped())
            hosts |= {one.host.id: one.host for one in decision.candidates}
        own = self._neighbours.own.id
        # A listing only says whether some node takes the VM, which this one tells the fastest.
        ranked = sorted(hosts.values(), key=lambda host: not wave.together and host.id != own)
        refusals: dict[str, Sequence[NovaCronError]] = {}
        for host in ranked:
            firm = sum(not isinstance(one[0], VmCapacityError) for one in refusals.values())
            if firm >= MAX_REFUSALS and host.id != own:
                continue
            verdict = await self._ask(wave, plan, node := Node(host.id, host.name))
            if not verdict.refusals:
                plan.node = node
                return verdict
            refusals[host.name] = verdict.refusals
        names = {host.id: host.name for host in fleet.hosts}
        excluded = {names[id]: why for id, why in decision.excluded.items()}
        plan.needs += _needs_without_node(need.name, refusals, excluded)
        return _Verdict()

    async def _ask(self, wave: _Wave, plan: Plan, node: Node) -> _Verdict:
        assert plan.vm is not None
        is_here, request = node.id == self._neighbours.own.id, wave.request
        question = AdmitImport(
            request=request,
            vm=plan.vm,
            disks=plan.disks,
            earlier=tuple(one.vm for one in wave.placed if request.runs and one.node == node.id),
            promised_bytes=wave.promised_bytes(node.id),
            logs_in=not is_here and node.id not in wave.logins,
        )
        if is_here:
            return await self._admit(question)
        if error := wave.logins.get(node.id):
            return _Verdict([error])
        try:
            response = await ADMIT.call(self._peers, node.id, question)
        except NovaCronError as exc:
            wave.logins[node.id] = error = VmError(
                f"{node.name} cannot import from {request.source}",
                why=": ".join(filter(None, (exc.what, exc.why))),
                remedy=exc.remedy or f"see `novacron source show {request.source} --check`",
            )
            return _Verdict([error])
        wave.logins[node.id] = None
        refusals = [
            ERRORS_BY_CODE.get(one["code"], VmError)(
                one["what"], why=one["why"], remedy=one["remedy"]
            )
            for one in response.refusals
        ]
        return _Verdict(refusals, response.warnings, response.spaces)

    async def _admit(self, question: AdmitImport) -> _Verdict:
        plan = Plan(unlisted_vm(question.vm.name), "", disks=question.disks, vm=question.vm)
        spaces = await self._planner.check_node(
            plan, question.request, question.earlier, question.promised_bytes
        )
        return _Verdict(plan.needs, plan.warnings, spaces)

    async def _admit_for_peer(self, node: str, question: AdmitImport) -> ImportAdmission:
        if question.logs_in:
            await self._registry.try_here(question.request.source.lower())
        verdict = await self._admit(question)
        parts = ("code", "what", "why", "remedy")
        return ImportAdmission(
            refusals=tuple(
                {part: error[part] or "" for part in parts}
                for error in map(encode_error, verdict.refusals)
            ),
            warnings=tuple(verdict.warnings),
            spaces=tuple(verdict.spaces),
        )


def refuse_as_too_many(plan: Plan) -> None:
    if not plan.needs:
        plan.refuse(f"one command imports at most {MAX_WAVE_VMS} VMs", "run it again afterwards")


def _needs_without_node(
    name: str, refusals: Mapping[str, Sequence[NovaCronError]], excluded: Mapping[str, str]
) -> Sequence[NovaCronError]:
    """Return what a VM needs, from each node's refusals or the reason why it was not asked."""
    texts = {tuple(map(str, errors)) for errors in refusals.values()}
    if len(texts) == 1 and not excluded:
        return next(iter(refusals.values()))
    reasons = {node: errors[0].why or errors[0].what for node, errors in refusals.items()}
    nodes_by_reason: dict[str, list[str]] = {}
    for node, why in (*reasons.items(), *excluded.items()):
        nodes_by_reason.setdefault(why, []).append(node)
    lines = [
        f"{nodes[0]}{f' and {len(nodes) - 1} more' if nodes[1:] else ''}: {why}"
        for why, nodes in nodes_by_reason.items()
    ]
    remedy = next((errors[0].remedy for errors in refusals.values()), "")
    return [
        VmCapacityError(
            f"no node can host {name}",
            why="; ".join(lines[:MAX_LISTED_REASONS]),
            remedy=remedy
            or "change that on one node, or choose other values for --memory, --cpus, --pool or --map-network",
        )
    ]
