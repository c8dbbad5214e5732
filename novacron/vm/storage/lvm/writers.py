"""Leaves no mapping of a VM's volumes on a host whose QEMU has exited."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from novacron.vm.errors import VmError
from novacron.vm.spec import Vm
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.volumes import directory_of
from novacron.vm.storage.writers import FormerHosts, Writers


class UnmappingWriters(Writers):
    """Otherwise it is the group's own ``writers``, which keep out the QEMUs of other hosts."""

    def __init__(self, group: Group, vm_id: str) -> None:
        self._group, self._vm_id = group, vm_id
        self._writers = group.writers(vm_id)

    def as_owner(self, vm: Vm) -> contextlib.AbstractAsyncContextManager[None]:
        return self._writers.as_owner(vm)

    async def fence_other_nodes(self, vm: Vm) -> None:
        await self._writers.fence_other_nodes(vm)

    def check_takeover(self, *, is_off: bool) -> None:
        self._writers.check_takeover(is_off=is_off)

    async def note_takeover(self, former: FormerHosts) -> None:
        await self._writers.note_takeover(former)

    def as_only_writer(
        self, vm: Vm, former: FormerHosts, confirm: Callable[[], None]
    ) -> contextlib.AbstractAsyncContextManager[None]:
        return self._writers.as_only_writer(vm, former, confirm)

    async def note_foreign_clients(self) -> None:
        await self._writers.note_foreign_clients()

    async def register(self, vm: Vm) -> None:
        await self._writers.register(vm)

    async def release(self) -> None:
        await self._writers.release()
        with contextlib.suppress(VmError):  # An idle mapping also goes by itself.
            index = await self._group.index()
            own = index.directory(directory_of(self._vm_id)).values()
            await self._group.release([*own, *index.freed])
