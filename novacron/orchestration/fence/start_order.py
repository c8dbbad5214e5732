"""Holds back a VM that fails over until the VMs in its ``after`` are ready, on whichever node."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Final, Literal

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.failover_waits import timed_wait
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.vm_catalog.records import VmRecord
from novacron.orchestration.nodes.vm_catalog.service import VmCatalog
from novacron.orchestration.vms.autostart import is_guest_ready
from novacron.pacing import clock
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.failover")

POLL_SECONDS: Final = 0.5
RESPONSE_SECONDS: Final = 5.0
"""For one question. The catalog may still name the lost node, which never responds."""

Readiness = Literal["ready", "starting", "stays off", "absent"]


class ReadinessRequest(PeerMessage):
    id: VmId


class ReadinessResponse(PeerMessage):
    readiness: Readiness


READINESS: Final = PeerCall("vm.readiness", ReadinessRequest, ReadinessResponse)


class StartOrder:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        catalog: VmCatalog,
        query_neighbours: Callable[[], Awaitable[Sequence[Neighbour]]],
    ) -> None:
        self._events = host.events
        self._inventory = host.inventory
        self._power = host.power
        self._tasks = host.tasks
        self._peers = context.peers
        self._own = context.own.id
        self._outages = context.hooks.outages
        self._timeout_seconds = context.settings.ready_timeout
        self._catalog = catalog
        self._query_neighbours = query_neighbours
        self._timed_out: dict[VmId, int] = {}
        """The generation in which a VM has waited in vain. A repeated start does not wait again."""
        READINESS.serve(context.peers, self._serve)

    async def wait(
        self,
        id: VmId,
        progress: Callable[[str], None] = lambda why: None,
        is_overruled: Callable[[], bool] = lambda: False,
    ) -> list[str]:
        """Wait for the VM's turn, or until it is started or stopped; return what was not ready.

        The timeout ends a cycle, and the wait for a VM that finds no host or never gets ready.
        A task that holds the VM keeps those commands queued, and reports them by *is_overruled*.
        """
        if (vm := self._inventory.vms.get(id)) is None or not vm.after:
            return []
        if self._timed_out.get(id) == vm.generation:
            return []
        if not all(map(self._is_owned_here, vm.after)):
            await self._update_catalog()
        pending, missed, shown = self._prerequisites(vm), [], ""
        wait = timed_wait("start_order", self._timeout_seconds)
        try:
            with trio.move_on_after(self._timeout_seconds):
                while self._is_due(vm) and not is_overruled():
                    for other, readiness in (await self._ask_all(pending)).items():
                        if readiness == "absent":
                            missed.append(pending[other])
                        if readiness != "starting":
                            del pending[other]
                    if not pending:
                        break
                    why = f"waiting for {', '.join(sorted(pending.values()))} to be ready"
                    # Each time: another automatic start of the VM may have cleared it.
                    if self._power.state(id).is_launching:
                        self._power.report_waiting(id, "")
                    else:
                        self._power.report_waiting(id, why, wait)
                    if shown != (shown := why):
                        self._events.publish("vm", id, vm.name, state="stopped", why=why)
                        progress(why)
                    await trio.sleep(POLL_SECONDS)
        finally:
            if shown:
                self._power.report_waiting(id, "")
        if not self._is_due(vm) or is_overruled():
            return []
        if pending:
            self._timed_out[id] = vm.generation
        if missed := sorted([*missed, *pending.values()]):
            text = "starting VM although its dependencies are not ready"
            log.warning(text, extra={"vm": vm.name, "after": missed})
        return missed

    def _is_due(self, before: Vm) -> bool:
        vm = self._inventory.vms.get(before.id)
        if vm is None or vm.generation != before.generation:
            return False
        # Neither a QEMU that only opens the disks counts, nor one from an earlier stay.
        return vm.wanted == "running" and not self._power.state(vm.id).has_run

    def _is_owned_here(self, name: str) -> bool:
        return any(map(self._power.fence.has_lease, self._inventory.vms_named(name)))

    async def _update_catalog(self) -> None:
        """A node that has just started has the catalog of its last run."""
        if (cluster := self._catalog.cluster).started is not None:
            with contextlib.suppress(NovaCronError), trio.move_on_after(RESPONSE_SECONDS):
                await cluster.wait_synchronized()
                await cluster.refresh()

    def _prerequisites(self, vm: Vm) -> dict[VmId, str]:
        """Return the names of the VMs in ``after`` by id. Those that were deleted are left out."""
        records, found = self._catalog.view(), {}
        for name in vm.after:
            id = vm.related_ids.get(name)
            if id not in records and id not in self._inventory.vms:
                local = (one.id for one in self._inventory.vms_named(name))
                listed = (key for key, one in records.items() if one.name.lower() == name.lower())
                id = next(local, None) or next(listed, None)
            if id is not None and id != vm.id:
                found[id] = name
        return found

    async def _ask_all(self, ids: Collection[VmId]) -> Mapping[VmId, Readiness]:
        found: dict[VmId, Readiness] = {}

        async def ask(id: VmId) -> None:
            found[id] = await self._find_readiness(id)

        async with trio.open_nursery() as nursery:
            for id in ids:
                nursery.start_soon(ask, id)
        return found

    async def _find_readiness(self, id: VmId) -> Readiness:
        """Return ``absent`` only for a VM that no node has, and that none is going to take over."""
        if (readiness := await self._local_readiness(id)) != "absent":
            return readiness
        if (record := self._catalog.view().get(id)) is None:
            return "stays off"
        # A call to a lost node would hang, and hide the wait meanwhile.
        if record.node != self._own and record.node in self._peers.round_trips():
            with contextlib.suppress(NovaCronError), trio.move_on_after(RESPONSE_SECONDS):
                readiness = await self._ask_node(record.node, id)
        return _expected_of(record) if readiness == "absent" else readiness

    async def _ask_node(self, node: str, id: VmId) -> Readiness:
        try:
            return (await READINESS.call(self._peers, node, ReadinessRequest(id=id))).readiness
        except UnknownRequestError:
            # Release 290191266 tells only whether the VM runs.
            reports = (one for one in await self._query_neighbours() if one.node.id == node)
            listed = (one.vms.get(id) for one in reports if one.state == "answers")
            return "ready" if any(vm and vm["state"] == "running" for vm in listed) else "absent"

    async def _serve(self, node: str, request: ReadinessRequest) -> ReadinessResponse:
        return ReadinessResponse(readiness=await self._local_readiness(request.id))

    async def _local_readiness(self, id: VmId) -> Readiness:
        if (vm := self._inventory.vms.get(id)) is None or vm.is_arriving:
            # A recovery holds the VM before it has a record.
            return "starting" if vm is None and self._tasks.busy(id) else "absent"
        if vm.wanted != "running":
            # Without a lease, this record may be older than the spec that another node starts.
            return "stays off" if self._power.fence.has_lease(vm) else "absent"
        guest = self._power.state(id).running_guest
        if guest is None or guest.state != "running" or await self._may_restart_elsewhere(vm):
            return "starting"
        # As at a boot, a VM counts as ready after that time, whatever its check says.
        if vm.ready == "started" or clock.wall() - guest.started_at >= self._timeout_seconds:
            return "ready"
        with trio.move_on_after(RESPONSE_SECONDS / 2):
            if await is_guest_ready(vm, guest, self._power):
                return "ready"
        return "starting"

    async def _may_restart_elsewhere(self, vm: Vm) -> bool:
        """Return whether a VM that seems to run is on a host without a lease, its pool or its link."""
        try:
            if self._power.fence.deadline(vm.id, vm.name) is None:
                outages = self._outages.loaded
                is_hit = outages is not None and bool(outages.note_on(vm.id))
                return is_hit and vm.on_node_loss == "restart"
        except VmUnavailableError:
            return True
        with trio.move_on_after(RESPONSE_SECONDS / 2):
            try:
                # A node that starts thaws its VMs before it has looked at their pools.
                outages = await self._outages.use()
            except VmUnavailableError:
                return False  # Nothing would move the VM.
            return await outages.may_lack_something(vm) or not self._power.fence.has_lease(vm)
        return True


def _expected_of(record: VmRecord) -> Readiness:
    """Return what becomes of a VM whose node does not have it, or does not respond."""
    if record.spec.get("wanted") != "running":
        return "stays off"
    return "starting" if record.fails_over and not record.obstacle else "absent"


def start_ranks(vms: Collection[Vm]) -> dict[VmId, int]:
    """Return the length of each VM's longest chain of ``after`` among *vms*. A cycle cuts it short."""
    by_name, ranks = {vm.name.lower(): vm for vm in vms}, {vm.id: 0 for vm in vms}
    ordered = [vm for vm in vms if vm.after]
    for _ in ordered:
        for vm in ordered:
            earlier = (by_name.get(name.lower()) for name in vm.after)
            ranks[vm.id] = max((ranks[one.id] + 1 for one in earlier if one), default=0)
    return ranks
