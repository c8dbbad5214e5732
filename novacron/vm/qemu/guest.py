"""The node's handle for one running QEMU: its state, and commands to it."""

from __future__ import annotations

import contextlib
import logging
import math
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

from novacron.component import JsonObject
from novacron.pacing import clock, stalls
from novacron.pacing.retry import backoff_delay
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.qemu import later_aio, passed_devices, volume_switch
from novacron.vm.qemu.activity import HURRIED_SECONDS, wait_while_active
from novacron.vm.qemu.allowances import scaled_seconds
from novacron.vm.qemu.command_line import AGENT, MONITOR, identity_label
from novacron.vm.qemu.disk_errors import PREFIX, UNKNOWN_DISK, DiskErrors
from novacron.vm.qemu.disk_io import DiskIo, of_command_line
from novacron.vm.qemu.forward import open_port
from novacron.vm.qemu.freeze import FilesystemFreezer, Freeze
from novacron.vm.qemu.guest_agent import GuestAgent
from novacron.vm.qemu.guest_clock import GuestClock
from novacron.vm.qemu.memory_limit import MemoryLimit
from novacron.vm.qemu.passed_files import PassedFiles
from novacron.vm.qemu.processes import Activity, Process, Processes
from novacron.vm.qemu.qmp import QmpError, QmpMonitor
from novacron.vm.qemu.signals import send_signal
from novacron.vm.storage import block_nodes

if TYPE_CHECKING:
    from novacron import responses
    from novacron.vm.spec import Hardware, Vm

log = logging.getLogger("novacron.vm")

HEARTBEAT_SECONDS = 5.0
HEARTBEAT_TIMEOUT_SECONDS = 3.0
QUIT_GRACE_SECONDS = 5.0
"""How long QEMU may make no progress after ``quit`` before it is killed."""
MAX_QUIT_SECONDS = 30.0
"""For a QEMU that is still flushing its disks; more for a large guest."""
ONLINING_ATTEMPTS = 10  # A guest on a busy host can take minutes to notice a new device.
MAX_START_SECONDS = 300.0
"""For a QEMU that is still opening its disks and mapping its memory; more for a large guest."""
KILL_GRACE_SECONDS = 30.0
"""A killed process frees its memory before it exits; more for a large guest."""
RECONNECT_SECONDS = 0.05  # the initial back-off; it doubles up to 2 s

_STATES: dict[str, responses.VmState] = {
    "running": "running",
    "prelaunch": "starting",
    "inmigrate": "starting",
    "paused": "paused",
    "io-error": "paused",
    "shutdown": "stopping",
    "guest-panicked": "paused",
    "finish-migrate": "paused",
    "postmigrate": "paused",
    "save-vm": "paused",
    "restore-vm": "paused",
    "suspended": "paused",
    "internal-error": "stopping",
}


class Guest:
    """A running QEMU process and its monitor. :meth:`supervise` runs until it exits.

    *directory* holds its sockets. *on_change* is called when :attr:`state` or :attr:`why` changes.
    *kill* sends a signal through the launcher.
    """

    def __init__(
        self,
        id: VmId,
        name: str,
        processes: Processes,
        process: Process,
        directory: Path,
        on_change: Callable[[Guest], None],
        kill: Callable[[str, int], Awaitable[None]],
        *,
        bridged: bool = False,
        user_netdev: str | None = None,
        memory_limit: MemoryLimit | None = None,
    ) -> None:
        self.id = id
        self.name = name
        self._processes = processes
        self.process = process
        self.directory = directory
        self.agent = GuestAgent(directory / AGENT, name)
        self.freezer = FilesystemFreezer(self.agent, directory, name)
        self.state: responses.VmState = "starting"
        self.why = ""
        self.freeze_reason = ""
        """Why the launcher's watchdog has frozen the process; empty if it has not."""
        self._status = ""  # QEMU's last reported run state
        self.full_disk: str | None = None
        """The name of the disk that is out of space, while that pauses the VM."""
        self.full_since = 0.0
        self.disk_errors = DiskErrors(directory)
        self.paused_for_space = ""
        """Why the node has paused the VM for a full disk, until anyone resumes or pauses it."""
        self.must_stay_paused = False
        """Whether its memory is being copied by a QEMU that would miss the guest's writes."""
        self.relayed_connections = 0
        """The open connections to its ports through this node, as of ``vm ssh``."""
        self.shutdown_requested_at = -math.inf  # by Trio's clock
        self.bridged = bridged
        """Whether a NIC is on a bridge, where other machines reach the guest's :attr:`addresses`."""
        self.taps: tuple[str, ...] | None = None
        """The names of its taps, for counting traffic; None until they have been looked up."""
        self.forward_lock = trio.Lock()
        self.user_netdev = user_netdev
        """QEMU's id of the VM's user network, if it has one."""
        self.stopped_at = 0.0  # when the VM last paused, by Trio's clock
        self.resumed_at = 0.0
        self.addresses: list[str] = []
        """The guest's IP addresses, as its agent last reported; none on user-mode networking."""
        self.earlier_seconds = 0.0
        """How long the guest had run on other nodes when this QEMU started."""
        self.carried_counters: Mapping[str, float] | None = None
        """The usage counters received with a migration, if any."""
        self.migrated_to = ""
        """Name of the node on which the guest continues, once this QEMU is only a copy."""
        self.exited_cleanly = False
        """Whether QEMU has exited without a crash; known once the guest is settled."""
        self.exit_reason = ""  # a sentence
        self.shut_down = False  # whether the guest initiated the shutdown
        self.restart_until = float("-inf")
        """An exit before this time on Trio's clock restarts the VM, whatever its restart policy."""
        self.hurried_until = -math.inf
        """Until this time on Trio's clock, no wait is extended for a busy QEMU: its pool is lost."""
        self.panicked = False
        self.internal_error = False
        """Whether KVM failed on a vCPU. The guest cannot continue, so its QEMU is terminated."""
        self._clock = GuestClock(self.agent)
        self._reactivating = False
        self.ended = trio.Event()
        self._unwatched = trio.Event()
        """Set once QEMU has ended, or once the node's stop leaves nobody to notice that."""
        self.settled = trio.Event()
        """Set by the supervisor once it has handled the exit."""
        self._disks: dict[str, str] = {}
        """Disk names by block node name, to attribute I/O errors."""
        self._on_change = on_change
        self._kill = kill
        self.cpus = self.memory_bytes = 0
        """The size that the guest has, whatever its spec says by now."""
        self.has_plugged = False
        self.returned_vcpus: set[int] = set()
        """Those that were plugged in again after an ejection."""
        self.onlining_attempts = 0
        """How often its agent is yet to be asked to bring hot-plugged vCPUs and memory online."""
        self.resets = 0  # how often the guest has rebooted, as far as this node has seen
        self.device_changes = 0
        """Rises whenever QEMU may have lost a device: at its event, and at each new connection."""
        self.ejection_lock = trio.Lock()
        self.memory_limit = memory_limit
        """None where the launcher sets no limits."""
        self._monitor: QmpMonitor | None = None
        self._connected = trio.Event()
        self.next_event = trio.Event()  # set by the next QMP event, and then replaced
        self.migration_status = ""
        """From QEMU's latest event; it sends them only with the capability ``events``."""
        self.awaited_jobs: set[str] = set()
        """Ids of block jobs. Each is removed when QEMU reports its success."""

    async def supervise(self) -> None:
        """Maintain the QMP connection until the QEMU process exits."""
        try:
            await self._watch_until_exit()
        except BaseException as exc:
            if not isinstance(exc, Exception):  # After an error, it is supervised again.
                self._unwatched.set()
            raise
        self.ended.set()
        self._unwatched.set()

    async def _watch_until_exit(self) -> None:
        await self.disk_errors.load()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reconnect_qmp_loop)
            nursery.start_soon(self._clock.run)
            nursery.start_soon(self.freezer.run)
            await self._processes.wait_for_exit(self.process.pid, self.process.started)
            nursery.cancel_scope.cancel()
        if self._monitor is not None:
            self._monitor.close()

    async def _reconnect_qmp_loop(self) -> None:
        tries = 0
        while True:
            tries += 1
            backoff_seconds = backoff_delay(tries, RECONNECT_SECONDS, 2.0)
            try:
                monitor = await QmpMonitor.open(
                    self._processes,
                    self.directory / MONITOR,
                    self._handle_qmp_event,
                    HEARTBEAT_TIMEOUT_SECONDS,
                )
            except OSError:
                # The socket is missing, but the process is still alive.
                if backoff_seconds > 1.0:
                    self._set_state_and_notify("unresponsive", "the QMP socket is unreachable")
            except VmUnresponsiveError as exc:
                self._set_state_and_notify("unresponsive", exc.why)
            else:
                try:
                    await self._run_monitor(monitor)
                    tries, backoff_seconds = 1, RECONNECT_SECONDS
                except Exception:
                    # A guest that has taken over its QEMU can send anything.
                    why = "QEMU sent an invalid QMP response"
                    if self.why != why:
                        log.exception("cannot use the VM's QMP monitor", extra={"vm": self.name})
                    self._set_state_and_notify("unresponsive", why)
            await trio.sleep(backoff_seconds)

    async def _run_monitor(self, monitor: QmpMonitor) -> None:
        """Use one QMP connection until it closes: receive events and poll the VM's status."""
        async with trio.open_nursery() as nursery:

            @nursery.start_soon
            async def listen_until_qmp_closes() -> None:
                await monitor.listen()
                nursery.cancel_scope.cancel()

            try:
                try:
                    await self._verify_uuid(monitor)
                    self._monitor = monitor
                    self.device_changes += 1
                    await self.refresh_disks()
                except VmError as exc:
                    self._set_state_and_notify("unresponsive", exc.why or exc.what)
                    return
                await self._poll_qemu_run_state(monitor)
                self._connected.set()
                if self.memory_limit is not None:
                    nursery.start_soon(self.memory_limit.follow, self.execute)
                while True:
                    await trio.sleep(HEARTBEAT_SECONDS)
                    await self._poll_qemu_run_state(monitor)
            finally:
                self._monitor = None
                monitor.close()

    async def _verify_uuid(self, monitor: QmpMonitor) -> None:
        """Check that the monitor belongs to this VM; the socket may have been reused."""
        found = await monitor.execute("query-uuid")
        if found["UUID"] == self.id:
            return
        chardevs = await monitor.execute("query-chardev")
        if all(one["label"] != identity_label(self.id) for one in chardevs):
            raise VmError(f"the QMP socket of {self.name} belongs to another VM, {found['UUID']}")

    async def _poll_qemu_run_state(self, monitor: QmpMonitor) -> None:
        last_events = self.stopped_at, self.resumed_at
        try:
            status = await monitor.execute("query-status", within=HEARTBEAT_TIMEOUT_SECONDS)
            if status["status"] == "io-error" != self._status and self.full_disk is None:
                self.full_disk = await self.disk_errors.read_stopped_disks(monitor.execute)
                self.full_since = trio.current_time()
        except VmUnresponsiveError as exc:
            if not monitor.closed:
                self._set_state_and_notify("unresponsive", exc.why)
            return
        if last_events != (self.stopped_at, self.resumed_at):
            return  # The event that came meanwhile may be newer than the answer.
        self._set_state_from_qemu_status(status["status"])
        if self._status == "internal-error":
            self.internal_error = True
            with contextlib.suppress(VmError):
                await self.terminate()

    def _set_state_from_qemu_status(self, status: str) -> None:
        self._status = status
        if status == "running":
            self.full_disk = None
        why = ""
        if failure := self.disk_errors.describe({}, is_running=status == "running"):
            why = failure
        elif self.full_disk is not None:
            why = f"no space left for {self.full_disk}"
        elif status == "guest-panicked":
            why = "the guest's kernel panicked"
        elif status == "suspended":
            why = "the guest suspended itself"
        elif status == "internal-error":
            why = "KVM reported an internal error"
        elif status == "paused":
            why = self.paused_for_space
        self._set_state_and_notify(_STATES.get(status, "paused"), why)

    def why_with_pool(self, vm: Vm | None) -> str:
        """Return :attr:`why`, with the pool of each disk in it. The pools come from *vm*."""
        pools = {disk.name: disk.pool for disk in vm.disks} if vm and self.why else {}
        if self.why.startswith(PREFIX):
            return self.disk_errors.describe(pools, is_running=self.state == "running") or self.why
        if self.full_disk in pools and self.why.startswith("no space left for "):
            return f"no space left for disk {self.full_disk} in pool {pools[self.full_disk]}"
        return self.why

    def set_disk_outlook(self, outlook: str = "") -> None:
        """Publish a change of :attr:`disk_errors`; *outlook* says what their repair waits for."""
        self.disk_errors.outlook = outlook
        if self.state in ("running", "paused"):
            self._set_state_from_qemu_status(self._status)

    async def refresh_disks(self) -> None:
        """Reload the mapping from block nodes to disks. Call after disks or overlays change."""
        self._disks = {
            block["node-name"]: block_nodes.disk_name(block)
            # query-block takes seconds after many live snapshots.
            for block in await self.execute("query-blockstats")
            if "node-name" in block
        }

    async def disk_io(self) -> DiskIo:
        """Return how this QEMU does its I/O, which new disks and overlays follow."""
        arguments = await trio.to_thread.run_sync(self._processes.command_line, self.process.pid)
        io = of_command_line(arguments)
        later = await trio.to_thread.run_sync(later_aio.load, self.directory, self.process)
        return io._replace(aio={**io.aio, **(later or {})})

    async def file_options(self, path: str) -> dict[str, Any]:
        return (await self.disk_io()).file_options(path) | await self.passed_files.options(path)

    async def device_options(self, path: str) -> dict[str, Any]:
        node = {"driver": block_nodes.DEVICE_DRIVER, "filename": path, "discard": "unmap"}
        await passed_devices.pass_to_running(self.execute, node)
        return node

    @property
    def passed_files(self) -> PassedFiles:
        return PassedFiles(self.directory, self.execute)

    def _handle_qmp_event(self, name: str, data: JsonObject, emitted_at: float) -> None:
        match name:
            case "STOP" | "RESUME" if self._reactivating:
                pass
            case "STOP":
                self.stopped_at = emitted_at
                if self._status != "io-error":
                    self._set_state_from_qemu_status("paused")
            case "RESUME":
                self.paused_for_space, self.disk_errors.is_held = "", False
                self.resumed_at = emitted_at
                self._clock.note_resume(self.stopped_at, self.resumed_at)
                self._set_state_from_qemu_status("running")
            case "SUSPEND":
                self._set_state_from_qemu_status("suspended")
            case "WAKEUP":
                self._clock.mark_behind()
                self._set_state_from_qemu_status("running")
            case "BLOCK_IO_ERROR":
                disk = self._disks.get(str(data.get("node-name")), UNKNOWN_DISK)
                if (stops := data.get("action") == "stop") and data.get("nospace"):
                    self.full_disk, self.full_since = disk, trio.current_time()
                else:
                    self.disk_errors.note_event(disk, data)
                self._set_state_from_qemu_status("io-error" if stops else self._status)
            case "SHUTDOWN":
                self.shut_down = bool(data.get("guest")) and data.get("reason") != "guest-panic"
                self._set_state_and_notify("stopping", "")
            case "RESET":
                self.resets += 1
                self.onlining_attempts = ONLINING_ATTEMPTS if self.has_plugged else 0
            case "DEVICE_DELETED":
                self.device_changes += 1
            case "GUEST_PANICKED":
                self.panicked = True
            case "MIGRATION":
                self.migration_status = str(data.get("status"))
            case "BLOCK_JOB_COMPLETED" if "error" not in data:
                self.awaited_jobs.discard(str(data.get("device")))
        self.next_event.set()
        self.next_event = trio.Event()

    def set_size(self, hardware: Hardware) -> None:
        self.cpus, self.memory_bytes = hardware.cpus, hardware.memory_bytes
        self.has_plugged = hardware.has_plugged
        self.onlining_attempts = ONLINING_ATTEMPTS if self.has_plugged else 0

    def set_frozen(self, why: str) -> None:
        """Record why the watchdog has frozen the VM's process; empty means it was resumed."""
        self.freeze_reason = why
        self._set_state_from_qemu_status(self._status)

    def _set_state_and_notify(self, state: responses.VmState, why: str) -> None:
        """Set the VM's run state and reason, and call the change callback if they differ."""
        if self.freeze_reason:
            state, why = "paused", self.freeze_reason
        if (state, why) != (self.state, self.why):
            self.state, self.why = state, why
            self._on_change(self)

    @property
    def has_disk_error(self) -> bool:
        """Whether QEMU has paused the VM for a failed request, which :meth:`resume` repeats."""
        return self._status == "io-error" and self.state == "paused"

    @property
    def is_out_of_space(self) -> bool:
        """Whether QEMU or the node has paused the VM because a disk is full."""
        return self.state == "paused" and bool(self.full_disk or self.paused_for_space)

    @property
    def started_at(self) -> float:
        """When the guest was started, on any node, in seconds since the epoch."""
        return clock.wall() - self.process_seconds - self.earlier_seconds

    @property
    def process_seconds(self) -> float:
        """The age of the QEMU process, in seconds."""
        ticks = os.sysconf("SC_CLK_TCK")
        return clock.boot() - self.process.started / ticks

    @property
    def is_alive(self) -> bool:
        """Whether the process exists right now; :attr:`ended` is set a moment after its exit."""
        return self._processes.is_running(self.process.pid, self.process.started)

    @property
    def is_frozen(self) -> bool:
        """Whether a signal has stopped the process, even if :attr:`freeze_reason` is still empty."""
        return self._processes.is_frozen(self.process.pid)

    def is_hurried(self) -> bool:
        return trio.current_time() < self.hurried_until

    def _sample_threads(self) -> Activity:
        return self._processes.sample_threads(self.process.pid)

    async def wait_connected(self, timeout_seconds: float) -> None:
        """Wait until the monitor responds or QEMU exits. Raises VmUnresponsiveError on timeout."""
        with stalls.move_on_after(timeout_seconds) as timeout:
            async with trio.open_nursery() as nursery:
                for event in (self._connected, self._unwatched):
                    nursery.start_soon(_cancel_scope_on_event, event, nursery.cancel_scope)
                while not self._connected.is_set():
                    await trio.sleep(HURRIED_SECONDS)
                    if self.is_hurried():
                        timeout.restart(0)
            if not self._connected.is_set():
                await self._check_ended()
            return
        raise VmUnresponsiveError(
            f"QEMU of {self.name} is not responding", why=f"timed out after {timeout_seconds:g} s"
        )

    async def _check_ended(self) -> None:
        """Raise VmUnresponsiveError if the node's stop has ended a wait, and not QEMU's exit."""
        if not self.ended.is_set():
            await trio.lowlevel.checkpoint_if_cancelled()  # A task that can resume must not fail.
            raise VmUnresponsiveError(
                f"cannot wait for the QEMU of {self.name}",
                why="the node is stopping",
                remedy="start the node again",
            )

    async def wait_started(self, stall_seconds: float) -> None:
        """Wait for a new QEMU's monitor, extending the timeout while it makes progress."""
        max_seconds = scaled_seconds(MAX_START_SECONDS, self.memory_bytes)
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_cancel_scope_on_event, self.ended, nursery.cancel_scope)
            await wait_while_active(
                self._connected, self._sample_threads, stall_seconds, max_seconds
            )
            nursery.cancel_scope.cancel()
        if not (self._connected.is_set() or self.ended.is_set()):
            raise VmUnresponsiveError(
                f"QEMU of {self.name} is not responding",
                why=f"timed out after {trio.current_time() - began:.0f} s",
                remedy="check for a hung disk or network file system",
            )

    async def execute(
        self,
        command: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        wait_while_busy: bool = True,
        **options: Any,
    ) -> Any:
        """Run a QMP command (:meth:`QmpMonitor.execute`), by default waiting while QEMU is busy."""
        if self.memory_limit is not None and arguments:
            await self.memory_limit.make_room(self.execute, command, arguments)
        if self._monitor is None:
            raise VmUnresponsiveError(
                f"cannot reach QEMU of {self.name}",
                why=self.why or f"the VM is {self.state}",
                remedy="stop the VM with `novacron vm stop --force`",
            )
        sample = self._sample_threads if wait_while_busy else None
        return await self._monitor.execute(
            command, arguments, sample=sample, is_hurried=self.is_hurried, **options
        )

    async def has_agent(self) -> bool:
        """Return whether the guest has opened the agent's port. A missing agent costs no wait."""
        ports = await self.execute("query-chardev")
        return any(port["label"] == AGENT and port["frontend-open"] for port in ports)

    @contextlib.asynccontextmanager
    async def frozen(self, *, is_wanted: bool) -> AsyncIterator[Freeze]:
        """Freeze the guest's file systems during the block, if that *is_wanted* and its agent can."""
        if is_wanted and await self.has_agent() and (await self.execute("query-status"))["running"]:
            async with self.freezer.frozen() as freeze:
                yield freeze
        else:
            yield Freeze()

    async def connect_port(self, port: int) -> trio.abc.HalfCloseableStream:
        """Connect to a TCP port of the guest. Raises VmUnresponsiveError."""
        return await open_port(self, port, self.addresses, self.user_netdev)

    async def pause(self, *, for_space: str = "") -> None:
        """Pause the VM's vCPUs; *for_space* becomes :attr:`paused_for_space`."""
        # Before the command, for its event. After a time-out, QEMU may still carry it out.
        before = self.paused_for_space, self.disk_errors.is_held
        self.paused_for_space, self.disk_errors.is_held = for_space, not for_space
        try:
            await self.execute("stop")
        except QmpError:
            self.paused_for_space, self.disk_errors.is_held = before
            raise
        self.disk_errors.is_held = not for_space
        if self._status not in ("suspended", "io-error"):
            self._set_state_from_qemu_status("paused")
        if self.disk_errors.failed or self.has_disk_error:
            await self.disk_errors.save()

    async def resume(self) -> None:
        """Resume a paused VM, or wake a suspended one. Raises VmConflictError if QEMU refuses."""
        try:
            before = await self._query_qemu_run_state()
            self.disk_errors.check_repaired(self.name)
            if self.must_stay_paused:
                raise VmConflictError(
                    f"cannot resume {self.name}",
                    why="without KVM, a VM with hot-plugged memory stays paused while that is copied",
                    remedy="wait for the migration or snapshot, or cancel it: novacron task list",
                )
            await volume_switch.wait_ended(self.directory, self.name)
            await self.execute("cont")
            self.paused_for_space = ""
            # From QEMU 9.0 on, a guest can be paused while it is suspended.
            if await self._query_qemu_run_state() == "suspended":
                await self.execute("system_wakeup")
                self._set_state_from_qemu_status("running")
        except QmpError as exc:
            raise VmConflictError(f"cannot resume {self.name}", why=exc.text) from exc
        if before != "running":
            self._clock.mark_behind()
        await self.disk_errors.save()
        await block_nodes.close_lingering_files(self)

    async def reactivate_disks(self, timeout_seconds: float) -> None:
        """Make QEMU reacquire the disks that it released on saving memory; the VM stays paused.

        Only ``cont`` does that, and permits another migration. ``stop`` is already in QEMU's socket
        by then, so the vCPUs run for an instant even if this node is slow or dies.
        """
        self._reactivating = True
        try:
            await self.execute("cont", followed_by={"execute": "stop"}, within=timeout_seconds)
            self._set_state_from_qemu_status(
                (await self.execute("query-status", within=timeout_seconds))["status"]
            )
        finally:
            self._reactivating = False

    async def activate_disks(self, timeout_seconds: float, *, deferred: bool = False) -> None:
        """Make QEMU take the disks of a guest that has arrived paused.

        QEMU 10 would leave them inactive until the guest runs: unlocked, and closed to every change.
        Earlier ones lack the command, and take them on arrival unless that was *deferred*.
        """
        try:
            await self.execute("blockdev-set-active", {"active": True}, within=timeout_seconds)
        except QmpError as exc:
            if exc.kind != "CommandNotFound":
                raise
            if deferred:
                await self.reactivate_disks(timeout_seconds)

    async def _query_qemu_run_state(self) -> str:
        return str((await self.execute("query-status"))["status"])

    async def request_shutdown(self) -> None:
        """Request a shutdown through both ACPI and the guest agent; guests may ignore either."""
        self.shutdown_requested_at = trio.current_time()
        if self.state == "paused":
            await self.resume()
        await self.execute("system_powerdown", wait_while_busy=False)
        with contextlib.suppress(VmError):
            await self.agent.shut_down()

    async def terminate(self) -> None:
        """Terminate QEMU now, flushing its disks if it still can.

        Raises VmUnresponsiveError: the process has not ended, as when its disk hangs.
        """
        # Before its disks are repaired, QEMU may have tables that another writer has outdated.
        if may_flush := not (self.freeze_reason or self.disk_errors.failed):
            # A process stopped by a signal can neither flush nor exit.
            await self._signal_qemu_process(signal.SIGCONT)
        if self._monitor is not None and may_flush:
            with contextlib.suppress(VmError):
                await self.execute("quit", within=QUIT_GRACE_SECONDS, wait_while_busy=False)
            max_seconds = scaled_seconds(MAX_QUIT_SECONDS, self.memory_bytes)
            await wait_while_active(
                self._unwatched,
                self._sample_threads,
                QUIT_GRACE_SECONDS,
                max_seconds,
                is_hurried=self.is_hurried,
            )
            if self.ended.is_set():
                return
            await trio.lowlevel.checkpoint_if_cancelled()
        await self._signal_qemu_process(signal.SIGKILL)
        with stalls.move_on_after(scaled_seconds(KILL_GRACE_SECONDS, self.memory_bytes)):
            await self._unwatched.wait()
            await self._check_ended()
            return
        raise VmUnresponsiveError(
            f"cannot terminate {self.name}",
            why=f"QEMU process {self.process.pid} runs no more, but has not ended",
            remedy="check for a hung disk or network file system; QEMU ends once that responds",
        )

    async def kill(self) -> None:
        """Kill QEMU, so that it begins no more writes. A guarded one ends once its requests have."""
        await self._signal_qemu_process(signal.SIGKILL)

    async def _signal_qemu_process(self, number: signal.Signals) -> None:
        await send_signal(self._processes, self.process, number, self._kill)


async def _cancel_scope_on_event(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()
