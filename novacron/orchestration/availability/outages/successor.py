"""Promises to take over the VMs that another node is about to surrender."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.availability.outages.calls import (
    EXPECT,
    EXPECT_TIMEOUT_SECONDS,
    ExpectRequest,
    ExpectResponse,
)
from novacron.orchestration.fence.cluster_fence import ClusterFence
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.fence.late_writes import exposed_volumes
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import shared_directories
from novacron.units import VmId
from novacron.vm.storage.drivers import driver_for


class Successor:
    """*why_unsettled* returns why no VM may come to this node or leave it now, if so."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        fence: ClusterFence,
        why_unsettled: Callable[[], str],
    ) -> None:
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._takeovers = context.hooks.takeovers
        self._fence = fence
        self._why_unsettled = why_unsettled
        self._promised: dict[VmId, bytes] = {}
        self._lock = trio.Lock()
        EXPECT.serve(context.peers, self._expect)

    async def _expect(self, node: str, request: ExpectRequest) -> ExpectResponse:
        # The caller has given up by then, and a pool that hangs must not keep the lock.
        with trio.move_on_after(EXPECT_TIMEOUT_SECONDS):
            return await self._promise({id: spec.encode() for id, spec in request.specs.items()})
        return ExpectResponse(refusals=dict.fromkeys(request.specs, "its checks have timed out"))

    async def _promise(self, asked: dict[VmId, bytes]) -> ExpectResponse:
        # One at a time, or two hosts in the same outage would be promised the same room.
        async with self._lock:
            engine, why = self._fence.engine, self._why_unsettled()
            if engine is None or not engine.has_lease():
                why = "the node cannot reach a quorum"
            elif self._hypervisor.qemu_missing:
                why = "QEMU is not installed"
            if why or engine is None:
                return ExpectResponse(refusals=dict.fromkeys(asked, why))
            expected = engine.lost_vms.expected()
            specs = {id: spec for id, spec in self._promised.items() if id in expected} | asked
            refusals = dict(await (await self._takeovers.use()).check_vms(specs))
            self._promised = {id: spec for id, spec in specs.items() if id not in refusals}
            for id, why in (await self._why_no_space(self._promised)).items():
                refusals[id] = why
                del self._promised[id]
            engine.lost_vms.expect(asked.keys() - refusals.keys())
        return ExpectResponse(refusals={id: refusals[id] for id in asked if id in refusals})

    async def _why_no_space(self, specs: Mapping[VmId, bytes]) -> dict[VmId, str]:
        """Return the VMs whose disks could not be copied, to shut out late writes."""
        refusals, needed = {}, Counter[str]()
        for id, spec in specs.items():
            described = Description.decode(spec)
            vm, own = described.machine, Counter[str]()
            awaited = described.awaited([one.name for one in shared_directories(self._pools, vm)])
            if awaited is None or not awaited.copies:
                continue
            try:
                for pool in awaited.copies:
                    active, others = await exposed_volumes(self._pools, vm, pool)
                    own[pool] = await driver_for(self._pools, pool).used_bytes([*active, *others])
                    await self._pools.require_space(
                        self._pools.get(pool),
                        needed[pool] + own[pool],
                        f"a copy of the disks of {vm.name}",
                    )
            except NovaCronError as exc:
                refusals[id] = exc.what
            else:
                needed += own
        return refusals
