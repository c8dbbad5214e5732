"""Asks a VM's project what it allows. ``default`` is not asked until it has been given settings."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from novacron.orchestration.host.hooks import (
    Hooks,
    ProjectRules,
    Replaced,
    UploadKind,
    UploadProgress,
)
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.vm.errors import VmUnavailableError
from novacron.vm.settings import MAX_CPU_SHARES
from novacron.vm.spec import Image, Vm

if TYPE_CHECKING:
    from novacron.orchestration.frame.requests import CreateVm


class ProjectGuard:
    """Each method raises VmError for what the project, or its quota, does not allow.

    A check only spares work. Whatever makes a project use more is saved inside a reservation.
    """

    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks

    async def rules(self) -> ProjectRules:
        return await self._hooks.projects.use()

    async def applies_to(self, name: str) -> bool:
        return await self._rules_for(name) is not None

    async def check(
        self, vm: Vm, what: str, trashed: Vm | None = None, *, replaced: Replaced | None = None
    ) -> None:
        """Check what *vm* adds to its record on this node, or to the *trashed* VM that it revives."""
        if rules := await self._rules_for(vm.name, *(nic.network or "" for nic in vm.nics)):
            if replaced is None:
                await rules.check_vm(vm, what, trashed)
            else:
                await rules.check_replacement(vm, what, replaced)

    async def check_images(self, vm: Vm, original: Vm | None, what: str) -> None:
        """Check the images that *vm* brings along, if its *original* is in another project."""
        if original is not None and project_of(original.name) != project_of(vm.name):
            await (await self.rules()).check_move(vm, what)

    @contextlib.asynccontextmanager
    async def reserving(self, vm: Vm, what: str, trashed: Vm | None = None) -> AsyncIterator[None]:
        rules = await self._rules_for(vm.name)
        async with rules.reserving_vm(vm, what, trashed) if rules else contextlib.nullcontext():
            yield

    @contextlib.asynccontextmanager
    async def trashing(self, vm: Vm) -> AsyncIterator[None]:
        """Keep the disks of *vm* charged while the block moves them to the trash."""
        # A VM can be deleted while the component is down, without waiting for it.
        try:
            rules = None if self._hooks.projects.is_down else await self._rules_for(vm.name)
        except VmUnavailableError:
            rules = None
        async with rules.trashing(vm) if rules else contextlib.nullcontext():
            yield

    async def admit_upload(
        self, name: str, kind: UploadKind, size_bytes: int
    ) -> UploadProgress | None:
        """Check that a file fits before it is received. The result raises once one of unknown size does not."""
        if (rules := await self._rules_for(name)) is None:
            return None
        return await rules.admit_upload(name, kind, size_bytes)

    async def check_image(self, name: str, pool: str, *, downloads: bool) -> None:
        if rules := await self._rules_for(name):
            await rules.check_image(name, pool, downloads=downloads)

    @contextlib.asynccontextmanager
    async def reserving_image(self, image: Image) -> AsyncIterator[None]:
        rules = await self._rules_for(image.name)
        async with rules.reserving_image(image) if rules else contextlib.nullcontext():
            yield

    @contextlib.asynccontextmanager
    async def reserving_network(self, name: str) -> AsyncIterator[None]:
        rules = await self._rules_for(name)
        async with rules.reserving_network(name) if rules else contextlib.nullcontext():
            yield

    async def without_implied_nic(self, vm: Vm, request: CreateVm) -> Vm:
        """Return a new VM without a user NIC that nobody asked for and its project would refuse."""
        if request.nics or request.bridge or request.publish or request.host_loopback:
            return vm
        return vm if await self.allows_user_network(vm.name) else vm.model_copy(update={"nics": ()})

    async def allows_user_network(self, name: str) -> bool:
        rules = await self._rules_for(name)
        return rules is None or await rules.allows_user_network(name)

    async def max_cpu_shares(self, name: str) -> int:
        """Return the most CPU shares that a new VM of this *name* may have."""
        rules = await self._rules_for(name)
        return MAX_CPU_SHARES if rules is None else await rules.max_cpu_shares(name)

    async def _rules_for(self, *names: str) -> ProjectRules | None:
        in_default = all(project_of(name) == DEFAULT_PROJECT for name in names)
        if in_default and not await self._hooks.has_project_record(DEFAULT_PROJECT):
            return None
        return await self.rules()
