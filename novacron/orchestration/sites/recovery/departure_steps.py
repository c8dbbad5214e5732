"""What a VM's node does for a switch: shut the guest down, and send a round."""

from __future__ import annotations

from typing import ClassVar, Final

import trio

from novacron.orchestration.host import Host
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.power import LATE_SHUTDOWN_SECONDS
from novacron.orchestration.sites.protection.sender import Sender
from novacron.orchestration.sites.recovery.primaries import Primaries
from novacron.orchestration.sites.recovery.steps import NodeSteps, Step
from novacron.orchestration.sites.rounds.sender import RoundDisplacedError
from novacron.tasks.queue import TaskContext
from novacron.tasks.traits import Holding, Resource, Traits
from novacron.vm.errors import VmConflictError, VmUnresponsiveError

ROUND_ATTEMPTS: Final = 5
RETRY_SECONDS: Final = 1.0


class StopStep(Step):
    KIND = "site.step.stop"
    TRAITS = Traits(
        title="Shutting down {} for a switch",
        report="plain",
        resource=Resource("vm", id_at="vm", makes=None),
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
    # A guest that has seen the power button cannot be called back, and must be started again.
    ENDS_WITH_PARENT: ClassVar[bool] = False
    token: str
    timeout_seconds: float
    force: bool


class RoundStep(Step):
    KIND = "site.step.round"
    TRAITS = Traits(
        title="Sending a round of {} for a switch",
        report="plain",
        resource=Resource("vm", id_at="vm", makes=None),
        visible_to="no member",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,  # The round takes the VM for its snapshot.
    )
    pairing: str


class DepartureSteps:
    def __init__(
        self, host: Host, fence: Fence, steps: NodeSteps, primaries: Primaries, sender: Sender
    ) -> None:
        self._host, self._fence = host, fence
        self._primaries, self._sender = primaries, sender
        steps.register(StopStep, self._stop)
        steps.register(RoundStep, self._send_round)

    async def _stop(self, task: TaskContext, step: StopStep) -> None:
        inventory, power = self._host.inventory, self._host.power
        # The read also makes this node's replica refuse every start from here on.
        record = await self._primaries.read(step.vm)
        if record is None or record.handover is None or record.handover.token != step.token:
            raise VmConflictError(f"the switch of {step.name} has been called off")
        vm = inventory.get(step.vm)
        task.progress("waiting for the guest to shut down")
        try:
            await power.stop(vm, force=False, timeout_seconds=step.timeout_seconds)
        except VmUnresponsiveError as exc:
            if not step.force:
                if guest := power.state(vm.id).guest:
                    guest.restart_until = trio.current_time() + LATE_SHUTDOWN_SECONDS
                exc.remedy = "raise --timeout, or add --force to power it off. If the guest still shuts down within an hour, it is started again"
                raise
            await power.stop(vm, force=True, timeout_seconds=0)
        await self._fence.share(await inventory.update(vm.id, wanted="stopped"))
        await task.commit()

    async def _send_round(self, task: TaskContext, step: RoundStep) -> None:
        for attempt in range(1, ROUND_ATTEMPTS + 1):
            try:
                progress = await self._sender.run_round(step.pairing, step.vm)
            except RoundDisplacedError:
                if attempt == ROUND_ATTEMPTS:
                    raise
                await trio.sleep(RETRY_SECONDS)
            else:
                await task.commit(
                    result={"sent_bytes": progress.sent_bytes, "round": progress.round}
                )
                return
