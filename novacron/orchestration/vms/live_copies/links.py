"""Supervises the link of each import: one process, which is started again when it has ended."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from novacron.durable import make_directory
from novacron.errors import NovaCronError
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.vms.live_copies.host_shutdown import kept_addresses
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.sources.link import Orders, Status
from novacron.vm.sources.link_process import LinkProcess
from novacron.vm.sources.model import Address
from novacron.vm.spec import Vm

ANSWER_SECONDS: Final = hang_timeout(180.0)
"""For a login and a check, whose own deadlines are shorter."""


class Links:
    """*on_change* gets a VM's id and its link's new state. Callers hold the VM's lock."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        fence: Fence,
        find_address: Callable[[str], Awaitable[Address]],
        on_change: Callable[[VmId, Status], Awaitable[None]],
    ) -> None:
        self._directory = hypervisor.directory
        self._fence = fence
        self._find_address = find_address
        self._on_change = on_change
        self._links: dict[VmId, LinkProcess] = {}
        self._nursery: trio.Nursery | None = None
        self._is_running = trio.Event()

    def vm_ids(self) -> set[VmId]:
        return {*self._links, *map(VmId, kept_addresses.vm_ids())}

    def status(self, id: VmId) -> Status:
        return self._links[id].status if id in self._links else Status()

    async def run(self, controller: Controller) -> None:
        """Be the parent of all links, which end with *controller*."""
        try:
            async with trio.open_nursery() as self._nursery:
                self._is_running.set()
                await trio.sleep_forever()
        finally:
            self._nursery, self._is_running = None, trio.Event()

    async def connect(self, vm: Vm, source: str) -> None:
        """Log in to the source ahead of :meth:`serve`. Raises VmError."""
        link = await self._link(vm.id, source)
        with stalls.move_on_after(ANSWER_SECONDS):
            await link.wait_while("connecting")
        if link.status.state not in ("connected", "serving"):
            raise link_error(source, link.status)

    async def serve(self, vm: Vm, source: str, *, is_fresh: bool = False) -> None:
        """Serve the VM's disks in its run directory, unless they are. Raises VmError."""
        if (before := self.status(vm.id)).state == "serving":
            return
        if may_guard := before.state == "unguarded":
            # Another node may have finished the import, and lifted the guard for good.
            await self._fence.confirm_owner(vm.id, starting=True)
        link = await self._link(vm.id, source)
        if link.orders is None:
            directory = self._directory(vm.id)
            await trio.to_thread.run_sync(make_directory, directory, 0o770)
            options = {"is_fresh": is_fresh and before.state == "connected", "may_guard": may_guard}
            link.order(Orders.for_vm(vm, directory).model_copy(update=options))
        with stalls.move_on_after(ANSWER_SECONDS):
            await link.wait_while("connecting", "connected")
        if link.status.state != "serving":
            raise link_error(source, link.status)

    async def confirm(self, id: VmId, source: str) -> None:
        """Raise VmError unless the source is found unchanged after this call."""
        with stalls.move_on_after(ANSWER_SECONDS):
            if id in self._links and await self._links[id].check():
                return
        raise link_error(source, self.status(id))

    async def _link(self, id: VmId, source: str) -> LinkProcess:
        """Return a link that runs with the source's present credentials."""
        link = self._links.get(id)
        if link is not None and not link.has_ended and not link.status.is_final:
            address = link.address
            with contextlib.suppress(NovaCronError):  # The link outlasts a lost quorum.
                address = await self._find_address(source)
            if address == link.address:
                return link
        else:
            address = await self._find_address(source)
        await self.stop(id)
        with stalls.move_on_after(ANSWER_SECONDS):
            await self._is_running.wait()
        if self._nursery is None:
            raise VmUnavailableError(f"cannot read source {source}", why="the node is stopping")
        kept_addresses.keep(id, address)
        link = self._links[id] = LinkProcess(address)
        self._nursery.start_soon(self._supervise, id, link)
        return link

    async def _supervise(self, id: VmId, link: LinkProcess) -> None:
        with contained("run the link to a source", id):
            await link.run(partial(self._on_change, id))

    async def stop(self, id: VmId) -> None:
        if (link := self._links.get(id)) is not None:
            await link.stop()

    async def release(self, id: VmId) -> None:
        await self.stop(id)
        self._links.pop(id, None)
        kept_addresses.forget(id)
        with contextlib.suppress(OSError):  # It is empty if the VM has never started.
            await trio.Path(self._directory(id)).rmdir()


def link_error(source: str, status: Status) -> VmError:
    return VmUnavailableError(
        f"cannot read source {source}",
        why=status.why or "it has not responded",
        remedy=status.remedy or "check that this node reaches the source",
    )
