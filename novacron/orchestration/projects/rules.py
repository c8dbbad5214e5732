"""A project's part in the admission of VMs, images and networks, whoever asks for them."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from operator import add
from typing import Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.orchestration.frame.cluster_records import ClusterRecords, assumed
from novacron.orchestration.frame.records.projects import (
    PROJECTS,
    RESERVATIONS,
    Project,
    or_default,
    usual_max_cpu_shares,
)
from novacron.orchestration.frame.requests import CreateVm, NewNic
from novacron.orchestration.host.hooks import Replaced, UploadKind, UploadProgress
from novacron.orchestration.host.inventory import Inventory, images_of
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.projects.administration import ProjectAdministration
from novacron.orchestration.projects.core import (
    NOTHING,
    Claim,
    Need,
    Use,
    added_needs,
    check_needs,
    check_quota,
    image_needs,
    needs_of,
    network_need,
    not_found_error,
    permitting,
    pool_need,
    use_in_trash,
    use_of,
)
from novacron.orchestration.projects.ledger import BRIEF_SECONDS, Ledger
from novacron.orchestration.projects.usage import Usage, image_key
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.units import MIB
from novacron.vm.errors import ProjectQuotaError, VmError
from novacron.vm.spec import Image, Vm

SETTLE_SECONDS: Final = 0.5
"""What was freed a moment ago leaves the catalog in the background, and a script may not wait."""
JUDGE_BYTES: Final = 16 * MIB
"""How often an upload of unknown size is compared with the quota."""


class ProjectAdmission:
    """Implements :class:`novacron.orchestration.host.hooks.ProjectRules`.

    Only what is new is checked, so a VM keeps what its project no longer allows.
    """

    def __init__(
        self,
        inventory: Inventory,
        cluster: ClusterRecords,
        usage: Usage,
        ledger: Ledger,
        administration: ProjectAdministration,
    ) -> None:
        self._inventory = inventory
        self._cluster = cluster
        self._usage = usage
        self._ledger = ledger
        self._administration = administration

    async def check_vm(self, vm: Vm, what: str, trashed: Vm | None) -> None:
        await self._check(*await self._change_to(vm, what, trashed))

    async def check_replacement(self, vm: Vm, what: str, replaced: Replaced) -> None:
        old, freed = replaced.vm, NOTHING
        if project_of(old.name) == project_of(vm.name):
            entries = tuple(snapshot for snapshot in old.snapshots if snapshot.displaced)
            earlier = use_in_trash(old.model_copy(update={"snapshots": entries}))
            kept = use_of(old) if replaced.to_trash else earlier
            freed = use_of(old).beyond(Use(disk_bytes=kept.disk_bytes))
        claim = Claim("replacement", vm.name, use_of(vm), None, what, freed=freed)
        await self._check(claim, [*needs_of(vm)])

    async def check_move(self, vm: Vm, what: str) -> None:
        known = self._inventory.images
        names = (known[id].name for id in images_of(vm) if id and id in known)
        if needs := image_needs(project_of(vm.name), names):
            # With the VM's other needs, so that one refusal names all that is missing.
            await self._check(Claim(vm.id, vm.name, NOTHING, None, what), [*needs_of(vm), *needs])

    @contextlib.asynccontextmanager
    async def reserving_vm(self, vm: Vm, what: str, trashed: Vm | None) -> AsyncIterator[None]:
        async with self._reserving(*await self._change_to(vm, what, trashed)):
            yield

    def trashing(self, vm: Vm) -> AbstractAsyncContextManager[None]:
        disks = Use(disk_bytes=use_of(vm).disk_bytes)
        what = f"cannot move {vm.name} to the trash"
        return self._ledger.holding(Claim(vm.id, vm.name, NOTHING, NOTHING, what, kept=disks))

    async def admit_upload(self, name: str, kind: UploadKind, size_bytes: int) -> UploadProgress:
        def claim_of(disk_bytes: int) -> Claim:
            if kind == "image":
                return _image_claim(name, disk_bytes)
            return Claim("upload", name, Use(1, 0, 0, disk_bytes), None, f"cannot import {name}")

        await self._check(claim_of(size_bytes), ())
        judged_at = 0

        def judge(done_bytes: int, announced_bytes: int) -> None:
            nonlocal judged_at
            if not announced_bytes and (not judged_at or done_bytes - judged_at >= JUDGE_BYTES):
                judged_at = done_bytes
                self._judge(claim_of(done_bytes), ())

        return judge

    async def check_image(self, name: str, pool: str, *, downloads: bool) -> None:
        needs = [pool_need(pool), *([Need("downloads", "downloads")] if downloads else [])]
        # Its size is known only when it is unpacked.
        await self._check(_image_claim(name, 0), needs)

    def reserving_image(self, image: Image) -> AbstractAsyncContextManager[None]:
        return self._reserving(_image_claim(image.name, image.file_bytes), [pool_need(image.pool)])

    def reserving_network(self, name: str) -> AbstractAsyncContextManager[None]:
        what = f"cannot create network {name}"
        return self._reserving(Claim(f"network:{name}", name, NOTHING, None, what), ())

    async def with_default_network(self, request: CreateVm) -> CreateVm:
        name = project_of(request.name)
        project = await self._find(name, f"cannot create {request.name}")
        usable = [
            one
            for one in self._cluster.view(NETWORKS).values()
            if (need := network_need(name, one.name, is_lan=one.kind == "lan")) is None
            or need.is_met(project)
        ]
        if not usable or "user-network" in project.allows:
            return request
        best = min(usable, key=lambda one: (project_of(one.name) != name, one.created_at))
        return request.model_copy(update={"nics": (NewNic(network=best.name),)})

    async def allows_user_network(self, name: str) -> bool:
        project = await self._find(project_of(name), f"cannot create {name}")
        return "user-network" in project.allows

    async def max_cpu_shares(self, name: str) -> int:
        project = await self._find(project_of(name), f"cannot create {name}")
        return project.max_cpu_shares or usual_max_cpu_shares(project_of(name))

    async def revive(
        self, name: str, vms: Sequence[Vm], description: str, *, dry_run: bool
    ) -> bool:
        await self._read_latest(name)
        if self._known(name) is not None:
            return False
        needs = [need for vm in vms for need in needs_of(vm)]
        project = permitting(Project(created_at=0.0, description=description), needs)
        if not dry_run:
            await self._administration.add(name, project)
        return True

    async def _change_to(self, vm: Vm, what: str, trashed: Vm | None) -> tuple[Claim, list[Need]]:
        guest = await self._ledger.guest_use(vm.id)
        project, before = project_of(vm.name), self._inventory.find(vm.id)
        if before is None or project_of(before.name) != project:
            freed = NOTHING
            if trashed is not None and project_of(trashed.name) == project:
                freed = use_in_trash(trashed)
            claim = Claim(vm.id, vm.name, use_of(vm).at_least(guest), None, what, freed=freed)
            return claim, [*needs_of(vm)]
        needs = added_needs(before, vm)
        shrinks = vm.cpus < before.cpus or vm.memory_bytes < before.memory_bytes
        kept = guest if shrinks else NOTHING
        return Claim(vm.id, vm.name, use_of(vm), use_of(before), what, kept), needs

    @contextlib.asynccontextmanager
    async def _reserving(self, claim: Claim, needs: Sequence[Need]) -> AsyncIterator[None]:
        await self._check(claim, needs)
        async with self._ledger.holding(claim):
            yield

    async def _check(self, claim: Claim, needs: Sequence[Need]) -> None:
        """Judge by this node's replica, but refuse only after it has had a chance to catch up."""
        if claim.before is not None and claim.growth == NOTHING and not needs:
            return
        await self._cluster.load(BRIEF_SECONDS)
        try:
            self._judge(claim, needs)
            return
        except ProjectQuotaError:
            await trio.sleep(0 if (taken := assumed()) and taken.is_settled else SETTLE_SECONDS)
        except VmError:
            pass
        await self._read_latest(claim.project)
        self._judge(claim, needs)

    def _judge(self, claim: Claim, needs: Sequence[Need]) -> None:
        name = claim.project
        if (project := self._known(name)) is None:
            raise not_found_error(name, claim.what)
        check_needs(name, project, needs, claim.what)
        if claim.limits(project.quota):
            held = self._cluster.view(RESERVATIONS).get(name)
            if (taken := assumed()) and held is not None:
                kept = {key: one for key, one in held.held.items() if key not in taken.halted}
                held = held.model_copy(update={"held": kept})
            used, own = self._usage.with_share(name, claim.key, held)
            if taken:
                used = Use(*map(add, used, taken.quota.get(name, NOTHING)))
                if (vm := taken.vm_with(claim.key)) and project_of(vm.name) == name:
                    own = use_of(vm)
            check_quota(claim, project.quota, used, own)

    def _known(self, name: str) -> Project | None:
        return or_default(name, self._cluster.view(PROJECTS).get(name))

    async def _find(self, name: str, what: str) -> Project:
        await self._cluster.load(BRIEF_SECONDS)
        if name != DEFAULT_PROJECT and self._known(name) is None:
            await self._read_latest(name)
        if (project := self._known(name)) is None:
            raise not_found_error(name, what)
        return project

    async def _read_latest(self, name: str) -> None:
        """Update the replica's record of a project, if there is a quorum."""
        if (collections := await self._cluster.load(BRIEF_SECONDS)) is not None:
            await collections.refresh()
            with contextlib.suppress(StateError):
                await collections.read(PROJECTS, name, within=BRIEF_SECONDS)


def _image_claim(name: str, file_bytes: int) -> Claim:
    what = f"cannot import image {name}"
    return Claim(image_key(name), name, Use(disk_bytes=file_bytes), None, what)
