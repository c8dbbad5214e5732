"""The boot engine: four phases, checkpoints, READY, supervision, stop. Knows no concrete component."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Callable, Sequence

import trio

from novacron.boot import events
from novacron.boot.checkpoint import (
    AFTER_PHASE,
    FINAL_CHECKPOINTS,
    INIT_START,
    ROLLED_BACK,
    STOPPED,
    BootState,
    StateWriteError,
)
from novacron.boot.events import Event, describe_error
from novacron.boot.health import HealthMonitor
from novacron.boot.loading import LoadTimes
from novacron.boot.node_view import EngineView
from novacron.boot.options import EngineOptions, HealthOptions
from novacron.boot.phase import PhaseRun
from novacron.boot.registry import PHASES, ComponentDefinition
from novacron.boot.runtime import Runtime
from novacron.boot.stop import OrderedStop, drain
from novacron.boot.supervisor import Supervisor
from novacron.boot.undo import UndoFailedError, undo
from novacron.boot.unit import Unit
from novacron.component import (
    Announcer,
    Criticality,
    HealthDepth,
    JsonObject,
    NodeState,
    PatientComponent,
    Phase,
)
from novacron.files import disk_full
from novacron.pacing.timeouts import hang_timeout
from novacron.system import exits

_log = logging.getLogger("novacron.boot")

# how long a stop waits for the boot report, in case the disk hangs
SAVE_TIMEOUT_SECONDS = hang_timeout(5.0)

SaveReport = Callable[[JsonObject], str | None]  # saves durably and returns the path; blocks


class BootEngine:
    """Boots, supervises and stops one node.

    Args:
      definitions: From :func:`novacron.boot.registry.construct`.
      view: The components' :class:`NodeView`.
      publish: Called synchronously with every event.
      state: The durable boot state; None (benchmarks, tests) persists nothing.
      elapsed: Returns the seconds since process start.
      hard_exit: Exits at once; called if tasks still ignore cancellation after the force deadline.
    """

    def __init__(
        self,
        definitions: Sequence[ComponentDefinition],
        options: EngineOptions,
        view: EngineView,
        *,
        publish: Callable[[Event], None],
        state: BootState | None = None,
        save_report: SaveReport | None = None,
        elapsed: Callable[[], float] = lambda: 0.0,
        hard_exit: Callable[[int], object] = os._exit,
        data_dir: str = "",
        log_file: str | None = None,
    ) -> None:
        self.runtime = Runtime(definitions, options, publish)
        self.view = view
        self._options = options
        self._state = state
        self._save_report = save_report
        self._elapsed = elapsed
        self._hard_exit = hard_exit
        self._data_dir = data_dir
        self._log_file = log_file
        self._publish = publish
        self.supervisor = Supervisor(
            self.runtime, self._request_stop_with_failure_code, self._after_restore
        )
        self.monitor = HealthMonitor(self.runtime, options.health or HealthOptions())
        self.runtime.on_lost = self._on_lost_during_boot
        self._loads = LoadTimes(self.runtime, self.monitor)
        view.bind(self.runtime, self.monitor, self._loads, self.request_stop)
        self._boot_scope = trio.CancelScope()
        self._supervision_scope = trio.CancelScope()
        self._drain_scope = trio.CancelScope()
        self._cleanup_scope = trio.CancelScope()
        self._stop_requested = trio.Event()
        self._boot_saved = trio.Event()
        self._stop_reason: str | None = None
        self._forced = False
        self._code = exits.OK
        self._postponed = ""
        """The warning about a checkpoint that the full disk had no space for."""

    def request_stop(self, reason: str) -> None:
        """Request an orderly stop, or a rollback during the boot (idempotent)."""
        if self._stop_reason is None:
            self._stop_reason = reason
            self._stop_requested.set()
            self._loads.end()
            self._abort_boot()

    def request_force(self) -> None:
        """Force the stop, skipping the rest of draining and cleanup."""
        self._forced = True
        self._drain_scope.cancel()
        self._cleanup_scope.cancel()

    async def run(self) -> int:
        """Run the node and return its exit status. Cancellation stops it cleanly."""
        self.runtime.origin = trio.current_time() - self._elapsed()
        async with trio.open_nursery() as outer:
            outer.start_soon(self._stop_node_on_cancellation)
            # Shield components from outside cancellation, so that they stop in order.
            with trio.CancelScope(shield=True):
                async with trio.open_nursery() as root:
                    self.runtime.root = root
                    self._code = await self._boot_serve_and_stop(root)
                    root.cancel_scope.cancel()
            outer.cancel_scope.cancel()
        self._publish(events.NodeStopped(self.runtime.uptime(), self._code))
        return self._code

    async def _stop_node_on_cancellation(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            self.request_stop("cancelled")

    async def _boot_serve_and_stop(self, root: trio.Nursery) -> int:
        await self._run_all_boot_phases()
        if self.view.failure is None and self._stop_reason is None:
            # From here on, the supervisor handles a failed component.
            await root.start(self._run_supervisor_and_health_checks)
            if self.view.failure is None:
                await self._announce_node_ready()
        if self.view.failure is not None or self.view.ready_seconds is None:
            self._supervision_scope.cancel()
            return await self._roll_back()
        if await self._write_postponed_checkpoint():
            root.start_soon(self._save_boot, self.view.report())
        else:
            self._boot_saved.set()
        await self._stop_requested.wait()
        return await self._drain_and_stop_node()

    async def _run_all_boot_phases(self) -> None:
        components: dict[str, list[str]] = {str(phase): [] for phase in PHASES}
        for unit in self.runtime.units.values():
            components[str(unit.phase)].append(unit.name)
        self._publish(events.BootStarted(self.view.boot_id, self.runtime.uptime(), components))
        with self._boot_scope:
            total = trio.current_time() + self._options.total
            try:
                await self._recover()
                await self._checkpoint(INIT_START)
                for phase in PHASES:
                    await self._run_phase(phase, total)
                    if self.view.failure is not None:
                        return
                    if phase is PHASES[-1]:
                        await self._final_checkpoint(AFTER_PHASE[phase])
                    else:
                        await self._checkpoint(AFTER_PHASE[phase])
                await _wait_for_external_services(self.runtime, self.monitor)
            except Exception as exc:
                self._fail(None, exc)

    async def _recover(self) -> None:
        """Roll back the changes left by a crashed boot or run."""
        if self._state is None:
            return
        for text in self._state.quarantined:
            self.view.warn(text)
        previous = self._state.previous
        pending = self._state.journal.pending
        crashed = previous is not None and not self._state.stopped_cleanly
        if not crashed and not pending:
            return
        undone, failed = await undo(self._state, self.runtime)
        self.view.recovered = {
            "boot_id": previous["boot_id"] if previous else None,
            "checkpoint": previous["checkpoint"] if previous else None,
            "undone": undone,
            "failures": failed,
        }
        if failed:
            raise UndoFailedError(
                "cannot roll back the changes of the previous run",
                why="; ".join(f"{f['component']}: {f['what']}" for f in failed),
                remedy="clean up manually, or boot once with the version that made the changes",
                key="system.data_dir",
            )
        if crashed:
            _log.warning("the previous run did not shut down cleanly", extra=self.view.recovered)

    async def _checkpoint(self, name: str) -> None:
        """Write the checkpoint *name* in the background; a write failure fails the boot.

        The next checkpoint and all undo steps wait until it is durable, so that no step is
        attributed to the previous phase.
        """
        if self._state is not None:
            await self._state.lock.acquire()
            self.runtime.spawn(self._write_checkpoint_and_unlock, self._state, name)

    async def _write_checkpoint_and_unlock(self, state: BootState, name: str) -> None:
        """Write a boot checkpoint, failing the boot on error, and release the boot state lock."""
        try:
            await self._write_checkpoint(state, name)
        except Exception as exc:
            self._fail(None, exc)
        finally:
            state.lock.release()

    async def _final_checkpoint(self, name: str) -> None:
        """Write the checkpoint *name* and wait until it is durable. Raises StateWriteError."""
        if self._state is not None:
            async with self._state.lock:
                await self._write_checkpoint(self._state, name)

    async def _write_checkpoint(self, state: BootState, name: str) -> None:
        """Write a boot checkpoint in a worker thread, and publish how long it took."""
        began = trio.current_time()
        started = [unit.name for unit in self.runtime.units.values() if unit.serving]
        try:
            await trio.to_thread.run_sync(state.write_checkpoint, name, started)
        except StateWriteError as exc:
            if name in FINAL_CHECKPOINTS or not state.may_postpone(exc):
                raise
            self._postponed = (
                f"cannot write the boot checkpoint, because the disk of {self._data_dir} is full"
            )
            self.view.warn(self._postponed)
            return
        self.view.withdraw_warning(self._postponed)
        self._postponed = ""
        took = trio.current_time() - began
        self.view.checkpoints.append(
            {"name": name, "at": round(self.runtime.uptime(), 6), "took": round(took, 6)}
        )
        self._publish(events.CheckpointWritten(name, self.runtime.uptime(), took))

    async def _run_phase(self, phase: Phase, total: float) -> None:
        """Start the components of one boot phase, and wait for them until its deadline."""
        units = [unit for unit in self.runtime.units.values() if unit.phase is phase]
        now = trio.current_time()
        deadline = self.runtime.phase_deadline = min(now + self._options.deadlines[phase], total)
        entry: JsonObject = {
            "name": str(phase),
            "start": round(self.runtime.uptime(), 6),
            "end": None,
            "deadline": round(deadline - self.runtime.origin, 6),
            "outcome": "cancelled",
        }
        self.view.phases.append(entry)
        self._publish(
            events.PhaseStarted(phase, self.runtime.uptime(), deadline - self.runtime.origin)
        )
        run = PhaseRun(self.runtime, phase, units, deadline, self._fail)
        try:
            run.begin()
            with trio.CancelScope(deadline=deadline) as scope:
                await run.done.wait()
            if scope.cancelled_caught:
                # Startups share this deadline; allow them time to shut down.
                with trio.move_on_after(run.max_stop_seconds + 0.5):
                    await run.done.wait()
                run.expire()
            entry["outcome"] = "timeout" if scope.cancelled_caught else "ready"
        finally:
            entry["end"] = round(self.runtime.uptime(), 6)
            if self.view.failure is not None:
                entry["outcome"] = "failed"
            self._publish(events.PhaseFinished(phase, self.runtime.uptime(), entry["outcome"]))

    def _fail(self, unit: Unit | None, error: BaseException) -> None:
        """Abort the boot because a critical unit or the engine itself failed."""
        if self.view.failure is None:
            self.view.fail(unit, error, self.runtime.uptime())
            self._abort_boot()

    def _abort_boot(self) -> None:
        self.runtime.closing = True
        self._boot_scope.cancel()

    def _on_lost_during_boot(self, unit: Unit, error: BaseException) -> None:
        """Handle a component that fails during the boot: abort if critical, else use a fallback."""
        if unit.criticality is Criticality.CRITICAL:
            self._fail(unit, error)
        elif self.runtime.has_fallback(unit) and unit.fallback is None:
            deadline = trio.current_time() + self.runtime.start_timeout(unit)
            self.runtime.launch_fallback(unit, deadline, lambda _: None)

    async def _announce_node_ready(self) -> None:
        """Mark the node ready and call announce() on each serving component that has it."""
        self.view.seconds = round(self.runtime.uptime(), 6)
        self.view.stage = NodeState.READY
        for unit in self.runtime.units.values():
            if unit.serving and isinstance(unit.component, Announcer):
                try:
                    await unit.component.announce()
                except Exception as exc:
                    unit.record_failure(exc, self.runtime.uptime())
                    self._fail(unit, exc)
                    return
        self.view.ready_seconds = self.view.seconds
        state = self.view.state
        _log.info(
            "%s in %.3f s",
            state.upper(),
            self.view.seconds,
            extra={"state": str(state), "shown": True},
        )
        self._publish(
            events.NodeReady(
                str(state),
                self.runtime.uptime(),
                self.view.seconds,
                self.view.degraded(),
                self.view.addresses,
                self._data_dir,
                self._log_file,
                list(self.view.warnings()),
            )
        )

    async def _run_supervisor_and_health_checks(self, task_status: trio.TaskStatus[None]) -> None:
        with self._supervision_scope:
            async with trio.open_nursery() as nursery:
                await nursery.start(self.supervisor.run)
                task_status.started()
                if self._options.health is not None:
                    nursery.start_soon(self.monitor.run)

    async def _write_postponed_checkpoint(self) -> bool:
        """Write the checkpoint of a boot on a full disk once there is space; False at a stop."""
        while self._postponed:
            with trio.move_on_after(disk_full.RETRY_SECONDS):
                await self._stop_requested.wait()
                return False
            with contextlib.suppress(StateWriteError):
                await self._final_checkpoint(AFTER_PHASE[PHASES[-1]])
        return True

    async def _save_boot(self, report: JsonObject) -> None:
        """Save the boot report and known good configuration; only shutdown waits for this."""
        try:
            await self._try_save_boot_report(report)
            try:
                if self._state is not None:
                    await trio.to_thread.run_sync(self._state.save_known_good)
            except StateWriteError as exc:
                self.view.warn(str(exc))
            while self._save_report and (later := await self._loads.next_report(report)):
                report = later
                try:
                    await trio.to_thread.run_sync(self._save_report, report)
                except OSError as exc:
                    _log.warning("cannot add the load times to the saved boot report: %s", exc)
        finally:
            self._boot_saved.set()

    async def _after_restore(self, unit: Unit) -> None:
        """Check the health of a restored *unit*, then announce the node's addresses again."""
        await self.monitor.check(unit, HealthDepth.DEEP, fresh=True)
        for announcer in self.runtime.units.values():
            if announcer.serving and isinstance(announcer.component, Announcer):
                try:
                    with trio.fail_after(SAVE_TIMEOUT_SECONDS):
                        await announcer.component.announce()
                except Exception:
                    _log.exception(
                        "cannot re-announce the node after a component restart",
                        extra={"component": announcer.name},
                    )

    async def _try_save_boot_report(self, report: JsonObject) -> str | None:
        if self._save_report is None:
            return None
        try:
            return await trio.to_thread.run_sync(self._save_report, report)
        except OSError as exc:
            self.view.warn(f"cannot save the boot report: {exc}")
            return None

    def _request_stop_with_failure_code(self, reason: str) -> None:
        self._code = exits.FAILED
        self.request_stop(reason)

    async def _drain_and_stop_node(self) -> int:
        """Let this node's components finish their work, then stop them."""
        assert self._stop_reason is not None
        self.view.stage = NodeState.STOPPING
        self._publish(events.NodeStopping(self._stop_reason, self.runtime.uptime()))
        self._supervision_scope.cancel()
        self.runtime.on_lost = lambda unit, error: None
        with trio.move_on_after(SAVE_TIMEOUT_SECONDS):
            await self._boot_saved.wait()
        if not self._forced:
            self._drain_scope.deadline = trio.current_time() + self._options.stop.drain
            with self._drain_scope:
                await drain(self.runtime)
        await self._stop_components(self._stop_reason)
        await self._undo_pending(STOPPED)
        self.view.stage = NodeState.STOPPED
        return self._code

    async def _roll_back(self) -> int:
        """Stop the components of an aborted boot, undo its side effects, and return the exit code."""
        failure = self.view.failure
        reason = f"{failure['component'] or 'boot'} failed" if failure else str(self._stop_reason)
        began = self.runtime.uptime()
        self.view.stage = NodeState.FAILED if failure else NodeState.STOPPING
        self._publish(events.RollbackStarted(reason, began))
        self.runtime.on_lost = lambda unit, error: None
        # A signal during the rollback must act on the scopes below, not on the boot's.
        self._stop_reason = self._stop_reason or reason
        stopped, failures = await self._stop_components(reason)
        undone, undo_failures = await self._undo_pending(ROLLED_BACK)
        self.view.rollback = {
            "reason": reason,
            "stopped": stopped,
            "undone": undone,
            "failures": [*failures, *undo_failures],
            "took": round(self.runtime.uptime() - began, 6),
        }
        self.view.seconds = round(self.runtime.uptime(), 6)
        if failure is None:
            self.view.stage = NodeState.STOPPED
            await self._try_save_boot_report(self.view.report())
            return self._code
        if self._state is not None and self._state.differs_from_known_good():
            hint = "the configuration has changed since the last successful boot; if that is the cause, boot with --last-known-good"
            failure["remedy"] = f"{failure['remedy']}; {hint}" if failure["remedy"] else hint
        path = await self._try_save_boot_report(self.view.report())
        _log.error(
            "node boot failed: %s", failure["what"], extra={"failure": failure, "shown": True}
        )
        self._publish(events.BootFailed(self.runtime.uptime(), failure, self.view.rollback, path))
        return exits.FAILED

    async def _stop_components(self, reason: str) -> tuple[list[str], list[JsonObject]]:
        """Stop all components in reverse order; return the stopped names and any failures."""
        stop = OrderedStop(self.runtime, reason)
        if not self._forced:
            self._cleanup_scope.deadline = trio.current_time() + self._options.stop.cleanup
            with self._cleanup_scope:
                await stop.run()
        if any(unit.tasks for unit in self.runtime.units.values()):
            with trio.move_on_after(self._options.stop.force):
                stop.force()
                await stop.run()
        left = [unit for unit in self.runtime.units.values() if unit.tasks]
        failures = [
            {"component": unit.name, **describe_error(unit.stop_error)}
            for unit in self.runtime.units.values()
            if unit.stop_error is not None
        ]
        for failure in failures:
            _log.error("component stop failed: %s", failure["what"], extra=failure)
        if left:
            self._code = exits.FAILED
            await self._abandon(left)
        return stop.stopped, failures

    async def _abandon(self, left: Sequence[Unit]) -> None:
        """Exit the process, because tasks that ignore cancellation would block Trio forever."""
        _log.critical("components failed to stop: %s", ", ".join(unit.name for unit in left))
        await self._undo_pending(ROLLED_BACK if self.view.ready_seconds is None else STOPPED)
        await self._try_save_boot_report(self.view.report())
        self._publish(events.NodeStopped(self.runtime.uptime(), self._code))
        self._hard_exit(self._code)

    async def _undo_pending(self, checkpoint: str) -> tuple[list[JsonObject], list[JsonObject]]:
        """Run the pending undo steps and write a final *checkpoint*; return successes and failures."""
        if self._state is None:
            return [], []
        async with self._state.lock:
            undone, failed = await undo(self._state, self.runtime)
        try:
            await self._final_checkpoint(checkpoint)
        except StateWriteError as exc:
            failed.append({"component": None, "kind": checkpoint, **describe_error(exc)})
        return undone, failed


async def _wait_for_external_services(runtime: Runtime, monitor: HealthMonitor) -> None:
    """Wait, without a deadline, for external services that components need, such as a database."""
    serving = [unit for unit in runtime.units.values() if unit.serving]
    waiting = [
        (unit, unit.component.complete)
        for unit in serving
        if isinstance(unit.component, PatientComponent) and not unit.component.complete.is_set()
    ]
    if waiting:
        for unit in serving:
            if isinstance(unit.component, Announcer) and not unit.component.waits_for_ready:
                await unit.component.announce()
    for unit, complete in waiting:
        await complete.wait()
        # The last health check ran while the service was missing.
        await monitor.check(unit, HealthDepth.DEEP, fresh=True)
