"""Reserves growth in a project, so that requests on different nodes cannot take the same room.

A reservation is committed on the condition that neither the project nor its reservations have
changed since the sum was taken. It ends only when the record of its VM or image is in the cluster
state, so whoever has seen it end has also seen that record.

No reservation is stored on its node. The node ends each one that neither a running operation nor an
unpublished record accounts for, which after a crash is all of them.
"""

from __future__ import annotations

import contextlib
import logging
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Mapping
from functools import partial
from typing import Final

import trio

from novacron.cluster.members import MEMBERS
from novacron.cluster.state.errors import StateError, StateUnavailableError, StateUnknownError
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.records.projects import (
    PROJECTS,
    RESERVATIONS,
    TRASH_KEY,
    Reservation,
    Reservations,
    or_default,
)
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.projects.core import (
    NOTHING,
    Claim,
    Use,
    check_quota,
    not_found_error,
    use_in_trash,
    use_of,
)
from novacron.orchestration.projects.usage import Usage
from novacron.orchestration.storage.images.records import IMAGES
from novacron.orchestration.vms.trash.store import TrashStore
from novacron.pacing.retry import RetryPolicy
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.orchestration")

RESERVE_SECONDS: Final = 25.0
"""For the turn among this node's requests and for all attempts; below the API's limit."""
BRIEF_SECONDS: Final = 3.0
"""If the reservation is dispensable, or the quorum is known to be lost. An election takes as long."""


class Ledger:
    def __init__(self, host: Host, context: NodeContext, usage: Usage, trash: TrashStore) -> None:
        cluster = self._cluster = context.cluster
        self._own = context.own
        self._inventory = host.inventory
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._usage = usage
        self._trash = trash
        self._active: Counter[Claim] = Counter()
        self._turns: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        """By project: only the nodes compete for a commit, not all of their requests."""
        self._maybe_deleted: set[str] = set()
        self._unsettled: set[str] = set()
        """The projects in which this node may have reservations that wait for a record."""
        self._with_trash: set[str] = set()
        """Those in which it has reserved its trash, which lasts for days."""
        self._to_restart = {vm.id for vm in host.inventory.vms.values() if vm.restart_needed}
        self.controller = Controller(
            "end the reservations in projects",
            self._settle,
            keys=lambda: {*cluster.view(RESERVATIONS), *cluster.view(PROJECTS)},
            watches=[
                cluster.watch(RESERVATIONS),
                cluster.watch(PROJECTS),
                cluster.watch(MEMBERS, lambda _: [*cluster.view(RESERVATIONS)]),
                cluster.watch(VMS, self._unsettled_projects),
                cluster.watch(IMAGES, self._unsettled_projects),
                watch_events(host.events, "vm,image", self._unsettled_projects),
            ],
            after=cluster.wait_started,
            retry=RetryPolicy(delay=1.0, factor=1),
            expected=(StateError,),
        )
        host.inventory.observers.append(self._on_vm_change)
        trash.on_change.append(self._on_trash_change)

    @contextlib.asynccontextmanager
    async def holding(self, claim: Claim) -> AsyncIterator[None]:
        """Reserve *claim* while the block saves its record. Raises VmError."""
        self._active[claim] += 1
        try:
            await self._reserve(claim)
            yield
        finally:
            self._active -= Counter([claim])
            self.controller.enqueue(claim.project)

    def prepare_deletion(self, project: str) -> list[str]:
        """Return what is being added to *project* here. Anything later then needs a commit."""
        self._maybe_deleted.add(project)
        return [claim.name for claim in self._active if claim.project == project]

    async def guest_use(self, id: VmId) -> Use:
        """Return the vCPUs and memory that the guest of a VM has, if it runs here."""
        if (vm := self._inventory.vms.get(id)) is None or not self._power.state(id).has_qemu:
            return NOTHING
        running = await self._hypervisor.hardware(vm)
        return Use(cpus=running.cpus, memory_bytes=running.memory_bytes)

    @property
    def _has_quorum(self) -> bool:
        service = self._cluster.service
        return service is not None and bool(service.mode.forced or not service.mode.gossip_reason)

    def _must_keep(self, claim: Claim) -> bool:
        """Without a quorum nothing else can take the room, and the controller reserves it later."""
        project = self._cluster.view(PROJECTS).get(claim.project)
        return project is not None and claim.keeps_limited(project.quota) and self._has_quorum

    def _is_limited(self, claim: Claim) -> bool:
        project = self._cluster.view(PROJECTS).get(claim.project)
        return project is not None and bool(claim.limits(project.quota))

    async def _reserve(self, claim: Claim) -> None:
        # What is new in a project must not miss its deletion, whatever the quota.
        is_new = claim.before is None and claim.project != DEFAULT_PROJECT
        is_charged = self._is_limited(claim) or self._must_keep(claim)
        if not (is_new or is_charged):
            return
        is_required = is_charged or claim.project in self._maybe_deleted
        seconds = RESERVE_SECONDS if is_required and self._has_quorum else BRIEF_SECONDS
        failure = f"the cluster state did not answer within {seconds:g} s"
        try:
            with trio.move_on_after(seconds):
                async with self._turns[claim.project]:
                    while not await self._commit(claim):
                        await trio.lowlevel.checkpoint()
                return
        except (StateUnavailableError, StateUnknownError) as exc:
            failure = exc.why or exc.what
        if self._is_limited(claim):
            reason = f"project {claim.project} has a quota, which cannot be checked"
        elif is_new and claim.project in self._maybe_deleted:
            reason = f"project {claim.project} may have been deleted, which cannot be checked"
        elif self._must_keep(claim):
            why = f"project {claim.project} has a quota, and its use cannot be updated: {failure}"
            remedy = "try again in a moment: it works once the node has a quorum, or knows of none"
            raise VmUnavailableError(claim.what, why=why, remedy=remedy)
        else:
            log.warning("%s changes its project's use without a quorum: %s", claim.name, failure)
            return
        raise VmUnavailableError(
            claim.what,
            why=f"{reason} without a quorum: {failure}",
            remedy="bring the voters back (`novacron cluster status`) and try again; "
            "VMs still start and stop, and can be shrunk or deleted once the node has noticed the loss",
        )

    async def _commit(self, claim: Claim) -> bool:
        """Reserve *claim* if it fits. Return False if another node changed the project first."""
        name, collections = claim.project, await self._cluster.start()
        record, project_revision = await collections.read(PROJECTS, name)
        if (project := or_default(name, record)) is None:
            raise not_found_error(name, claim.what)
        old, revision = await collections.read(RESERVATIONS, name)
        if claim.limits(project.quota):
            await collections.catch_up(project_revision, revision)
            check_quota(claim, project.quota, *self._usage.with_share(name, claim.key, old))
        old = old or Reservations()
        use = claim.use.at_least(claim.kept)
        if claim.key in old.held:
            use = use.at_least(Use._read(old.held[claim.key].use))
        held = old.held | {claim.key: self._reservation(claim.name, use)}
        if not await collections.commit(
            [PROJECTS.expect(name, project_revision), RESERVATIONS.expect(name, revision)],
            [RESERVATIONS.put(name, old.model_copy(update={"held": held}))],
        ):
            return False
        # A deletion that has already asked this node now fails on the revision.
        self._maybe_deleted.discard(name)
        return True

    def _reservation(self, name: str, use: Use) -> Reservation:
        own = self._own
        return Reservation(name=name, node=own.id, node_name=own.name, use=use._asdict())

    def _unsettled_projects(self, change: object) -> list[str]:
        # A guest that was shrunk may start, or arrive from another node, after its record.
        shrunk = {project_of(self._inventory.vms[id].name) for id in self._to_restart}
        return [*self._unsettled | (shrunk & self._cluster.view(PROJECTS).keys())]

    def _on_trash_change(self, folder_id: str) -> None:
        folder = self._trash.folders.get(folder_id)
        added = {project_of(folder.vm.name)} if folder and folder.vm else set()
        known = added & self._cluster.view(PROJECTS).keys()
        self.controller.enqueue(*self._unsettled, *self._with_trash, *known)

    def _on_vm_change(self, before: Vm | None, after: Vm | None) -> None:
        if after is not None and after.restart_needed:
            self._to_restart.add(after.id)
            if project_of(after.name) in self._cluster.view(PROJECTS):
                self.controller.enqueue(project_of(after.name))
        elif before is not None:
            self._to_restart.discard(before.id)

    async def _settle(self, project: str) -> None:
        self._unsettled.add(project)
        shrunk = {id: self._inventory.vms[id] for id in self._to_restart}
        change = partial(self._settled, project, shrunk, await self._larger_guests(project, shrunk))
        record = self._cluster.view(RESERVATIONS).get(project)
        if change(record) != record:
            record = await (await self._cluster.start()).update(RESERVATIONS, project, change)
        held = record.held if record else {}
        own = {key for key, one in held.items() if one.node == self._own.id}
        trash_key = TRASH_KEY + self._own.id
        if trash_key in own:
            self._with_trash.add(project)
        else:
            self._with_trash.discard(project)
        if own <= {trash_key}:
            self._unsettled.discard(project)

    async def _larger_guests(self, project: str, vms: Mapping[VmId, Vm]) -> dict[VmId, Reservation]:
        """Return what guests still have that were shrunk while they ran, until they restart."""
        found = {}
        for id, vm in vms.items() if project in self._cluster.view(PROJECTS) else ():
            if project_of(vm.name) == project:
                use = use_of(vm).at_least(await self.guest_use(id))
                if use != use_of(vm):
                    found[id] = self._reservation(vm.name, use)
        return found

    def _in_trash(self, project: str) -> dict[str, Reservation]:
        use = NOTHING
        for folder in self._trash.folders.values():
            if folder.vm is not None and project_of(folder.vm.name) == project:
                use = use.plus(use_in_trash(folder.vm))
        if use == NOTHING or project not in self._cluster.view(PROJECTS):
            return {}
        return {TRASH_KEY + self._own.id: self._reservation("the trash", use)}

    def _settled(
        self,
        project: str,
        examined: Mapping[VmId, Vm],
        guests: Mapping[VmId, Reservation],
        old: Reservations | None,
    ) -> Reservations | None:
        """Return *old* with what is still needed, and the reservations of *guests* and the trash."""
        record = old or Reservations()
        active = {claim.key for claim in self._active if claim.project == project}
        # *guests* says nothing of a VM that has been shrunk since. Its change has another turn.
        active |= {id for id in self._to_restart if self._inventory.vms[id] is not examined.get(id)}
        service = self._cluster.service
        removed = () if service is None else service.network.members.removed
        held = dict[str, Reservation]([*guests.items(), *self._in_trash(project).items()])
        for key, one in record.held.items():
            if one.node != self._own.id:
                if one.node not in removed:
                    held.setdefault(key, one)
            elif key in active or (
                key not in guests and not self._usage.is_published(project, VmId(key))
            ):
                held[key] = one
        return old if held == record.held else record.model_copy(update={"held": held})
