"""One node's part in a cluster shutdown.

The VMs keep their desired state and their place in fail-over, and are listed as pending for
autostart. So whatever interrupts the shutdown, a start of the node brings them back.
"""

from __future__ import annotations

import contextlib
from typing import Final

import trio

from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.host import Host
from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.power import POLL_INTERVAL_SECONDS, SETTLE_SECONDS
from novacron.orchestration.host.shutdown_hold import HOLD_REASON
from novacron.orchestration.nodes.departures import Departures
from novacron.orchestration.nodes.shutdown import calls
from novacron.orchestration.vms.autostart import Autostart
from novacron.orchestration.vms.host_shutdown import (
    ShutdownOutcome,
    outcome_of,
    power_off,
    request_shutdown,
)
from novacron.units import VmId
from novacron.vm.errors import VmConflictError
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm

ANSWER_SECONDS: Final = 2.0
"""Between a request to stop and the stop, so that the caller and its client get their answers."""


class LocalShutdown:
    """The methods that take a *caller* serve the peer calls of the same meaning."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        autostart: Autostart,
        departures: Departures,
        nursery: trio.Nursery,
    ) -> None:
        self._host = host
        self._context = context
        self._hold = host.power.hold
        self._autostart = autostart
        self._departures = departures
        self._nursery = nursery
        self._attempts: dict[str, trio.Event] = {}
        """By VM id: the shutdowns under way; each event is set when done."""
        self._requests: dict[str, calls.GuestsRequest] = {}
        """By VM id: the latest request, which decides whether an attempt ends by force."""
        self._outcomes: dict[str, ShutdownOutcome] = {}
        self._guests: dict[str, Guest] = {}
        self._is_stopping = False
        calls.READ.serve(context.peers, self.read)
        calls.SHUT_DOWN_GUESTS.serve(context.peers, self.shut_down_guests)
        calls.STOP_NODE.serve(context.peers, self.stop_node)
        calls.CANCEL.serve(context.peers, self.cancel)

    async def read(self, caller: str, request: Empty) -> calls.NodeStatus:
        return calls.NodeStatus(
            held=self._hold.is_active,
            task=self._active_task(),
            vms=tuple(map(self._status_of, self._host.inventory.vms.values())),
        )

    def _status_of(self, vm: Vm) -> calls.VmStatus:
        outcome, running = self._outcomes.get(vm.id), self._is_running(vm.id)
        if outcome and outcome.result == "still_running" and not running:
            guest = self._guests.get(vm.id)
            result = "shut_down" if guest and guest.shut_down else "powered_off"
            outcome = outcome._replace(result=result, why="it stopped after the timeout")
        return calls.VmStatus(
            id=vm.id,
            name=vm.name,
            after=vm.after,
            running=running,
            stopping=vm.id in self._attempts,
            autostart=vm.autostart,
            result=outcome.result if outcome else "",
            why=outcome.why if outcome else "",
        )

    def _is_running(self, id: VmId) -> bool:
        state = self._host.power.state(id)
        guest = state.running_guest
        is_alive = guest is not None and not guest.ended.is_set()
        return is_alive or id in self._attempts or state.is_launching

    def _active_task(self) -> str:
        tasks = self._host.tasks.list("active")
        return next((task["id"] for task in tasks if task["kind"] == calls.ShutdownTask.KIND), "")

    async def shut_down_guests(self, caller: str, request: calls.GuestsRequest) -> Empty:
        self._hold.is_active = True
        wanted = {vm.id for vm in self._host.inventory.vms.values() if vm.wanted == "running"}
        if added := self._hold.add_vms(wanted | set(request.ids)):
            await self._autostart.defer(added)
        for id in request.ids if self._hold.is_active else ():
            self._requests[id] = request
            self._outcomes.pop(id, None)
            if id not in self._attempts and (vm := self._host.inventory.vms.get(id)):
                self._attempts[id] = trio.Event()
                self._nursery.start_soon(self._attempt, vm, request.timeout)
        return Empty()

    async def _attempt(self, vm: Vm, timeout_seconds: float | None) -> None:
        outcome: ShutdownOutcome | None
        outcome = ShutdownOutcome(vm.name, "still_running", "see the log of its node")
        with contained("shut down a guest", vm.name):
            outcome = await self._shut_down_guest(
                vm, timeout_seconds or self._context.settings.shutdown_timeout
            )
        if outcome is not None and self._hold.is_active:
            self._outcomes[vm.id] = outcome
        self._attempts.pop(vm.id).set()

    async def _shut_down_guest(self, vm: Vm, timeout_seconds: float) -> ShutdownOutcome | None:
        """Return None if there was no guest to shut down, as after a migration."""
        host, power = self._host, self._host.power
        with trio.move_on_after(timeout_seconds):
            await power.claims.displace(Use.SHUTDOWN, vm.id)
            await power.wait_automatic_start(vm.id)
            while host.tasks.busy(vm.id) and self._hold.is_active:  # noqa: ASYNC110 - no event
                await trio.sleep(POLL_INTERVAL_SECONDS)
        await power.wait_launched(vm.id)
        guest = power.state(vm.id).running_guest
        if guest is None or not self._hold.is_active:
            return None
        self._guests[vm.id] = guest
        if (task := host.tasks.busy(vm.id)) and not self._may_force(vm.id):
            return ShutdownOutcome(vm.name, "still_running", f"task {task} has not ended")
        why = await request_shutdown(guest, host.inventory.vms.get(vm.id), timeout_seconds)
        if why and not self._may_force(vm.id):
            return ShutdownOutcome(vm.name, "still_running", why)
        if why:
            await power_off(guest)
        # The launcher gives the exit status only once, and the supervisor of the guest takes it.
        with trio.move_on_after(SETTLE_SECONDS):
            await guest.settled.wait()
        if self._hold.is_active and not power.state(vm.id).has_qemu:
            power.report_waiting(vm.id, HOLD_REASON)
        return outcome_of(guest, why, is_clean=guest.exited_cleanly)

    def _may_force(self, id: str) -> bool:
        return self._hold.is_active and self._requests[id].force

    async def stop_node(self, caller: str, request: Empty) -> Empty:
        self.prepare_stop()
        self._nursery.start_soon(self._stop_after_answer)
        return Empty()

    def prepare_stop(self) -> None:
        """Pass the point of no return. Raises VmConflictError if a guest runs or may start."""
        running = [vm.name for vm in self._host.inventory.vms.values() if self._is_running(vm.id)]
        if running or not self._hold.is_active:
            raise VmConflictError(
                f"cannot stop {self._context.own.name}",
                why=f"it runs {', '.join(running)}"
                if running
                else "it has restarted, or the shutdown was cancelled",
                remedy="run `novacron cluster shutdown` again",
            )
        self._is_stopping = self._departures.shuts_down = True

    async def _stop_after_answer(self) -> None:
        await trio.sleep(ANSWER_SECONDS)
        self._context.view.request_stop("cluster shutdown")

    async def cancel(self, caller: str, request: Empty) -> Empty:
        """End the shutdown on this node, and start its VMs again."""
        if self._is_stopping:
            raise VmConflictError(
                f"{self._context.own.name} is already stopping",
                remedy="start the node again; it then starts its VMs",
            )
        self.release()
        if task := self._active_task():
            with contextlib.suppress(VmConflictError):
                await self._host.tasks.cancel(task)
        return Empty()

    def release(self) -> None:
        if not self._hold.is_active or self._is_stopping:
            return
        self._hold.is_active = False
        self._outcomes.clear()
        self._guests.clear()
        self._nursery.start_soon(self._start_vms_again)

    async def _start_vms_again(self) -> None:
        # A guest that has seen the power button cannot be called back.
        while self._attempts:
            await next(iter(self._attempts.values())).wait()
        if self._hold.is_active:
            return
        ids = self._hold.release_vms()
        for id in ids:
            self._host.power.report_waiting(id, "")
        vms = [vm for vm in self._host.inventory.vms.values() if vm.id in ids]
        await self._autostart.start_all(vms, again=True)
