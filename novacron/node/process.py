"""One run of a node as a process: lock, state, engine, signals, outputs."""

from __future__ import annotations

import argparse
import gc
import json
import logging
import signal
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import trio

from novacron.boot import events
from novacron.boot.checkpoint import BootState
from novacron.boot.engine import BootEngine
from novacron.boot.events import Event
from novacron.boot.module_finder import BOOT_FINDER
from novacron.boot.notify import SystemdNotifier
from novacron.boot.process_start import ProcessStart, span
from novacron.boot.report import BootReport
from novacron.boot.report_store import ReportStore
from novacron.boot.undo import JournalledUndoLog
from novacron.boot.view import log_event, open_view
from novacron.component import JsonObject, NodeState, NodeView, Progress, UndoLog
from novacron.config import LoadedConfiguration
from novacron.data_directory import DataDirectory
from novacron.durable import write_atomically
from novacron.environment import Identity
from novacron.errors import BootError
from novacron.files.disk_reserve import make_room
from novacron.files.lock import DataDirectoryBusyError, DataDirectoryLock
from novacron.http import preload_imports
from novacron.log import bind
from novacron.log.early import configure
from novacron.node.composition import boot_engine_options, resolve
from novacron.node.failures import early_report, new_view, save_early_failure, write_report
from novacron.node.process_state import ProcessState
from novacron.node.ready.signal import ReadyFile
from novacron.node.reload import Outcome, reload
from novacron.system import exits

_log = logging.getLogger("novacron.boot")


class NodeProcess:
    """Runs a node once, from boot to shutdown."""

    def __init__(
        self,
        args: argparse.Namespace,
        loaded: LoadedConfiguration,
        data: DataDirectory,
        start: ProcessStart,
        prelude: Sequence[JsonObject],
    ) -> None:
        self._args = args
        self._loaded = loaded
        self._data = data
        self._start = start
        self._node = new_view(start)
        self._node.prelude = list(prelude)
        self._process_state = ProcessState(data, self._node.boot_id)
        self._notifier = SystemdNotifier.from_environment()
        system = loaded.settings.system
        configure(system.log_level, system.log_format)
        bind(boot_id=self._node.boot_id)
        self._view = open_view(system.log_format)
        self._degraded = False

    def run(self) -> int:
        """Boot the node, serve until stopped, and return the exit status."""
        try:
            ready_file = ReadyFile(Path(self._args.ready_file) if self._args.ready_file else None)
            ready_file.check()
            with ExitStack() as stack:
                stack.callback(DataDirectoryLock(self._data, self._node.boot_id).release)
                # Before anything can fail, but under the lock: the file may be a running node's.
                ready_file.clear()
                make_room(self._data)
                with suppress(OSError):
                    self._data.early_failure.unlink()
                self._state = BootState(self._data, self._node.boot_id)
                stack.callback(self._state.close)
                return self._run_boot_engine(ready_file)
        except BootError as exc:
            # Before the engine runs nothing was entered, so there is nothing to roll back.
            report = early_report(self._node, self._start, exc)
            if not isinstance(exc, DataDirectoryBusyError):  # the directory is another node's
                save_early_failure(self._data, report)
            if self._args.report:
                write_report(Path(self._args.report), report)
            self._dispatch_boot_event(events.BootFailed(report["seconds"], report["failure"]))
            return exits.FAILED
        finally:
            self._view.close()
            self._notifier.close()

    def _run_boot_engine(self, ready_file: ReadyFile) -> int:
        """Start the node's components, run until shutdown and return the exit code."""
        loaded, data, node = self._loaded, self._data, self._node
        undo = JournalledUndoLog(self._state)
        node.configuration_digest = loaded.digest
        self._state.set_configuration(loaded.digest, loaded.as_dict())
        self._engine = BootEngine(
            resolve(
                loaded, data, {NodeView: node, Progress: node, UndoLog: undo, ReadyFile: ready_file}
            ),
            boot_engine_options(loaded.settings),
            node,
            publish=self._dispatch_boot_event,
            state=self._state,
            save_report=self._save_boot_report,
            elapsed=self._start.elapsed,
            data_dir=str(data.root),
            log_file=str(data.log / "novacron.log") if loaded.settings.system.log_file else None,
        )
        began = self._start.elapsed()
        # Not in a thread alongside the first phases: they would only contend for the GIL.
        preload_imports()
        self._node.prelude += [
            span("composition", self._node.prelude[-1]["end"], began),
            span("libraries", began, self._start.elapsed()),
        ]
        try:
            code = trio.run(self._run_engine_with_signals)
        finally:
            self._process_state.delete_file()
        # Only cleanup remains: a late signal must not change the exit status.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, signal.SIG_IGN)
        return self._exit_code(code)

    def _exit_code(self, code: int) -> int:
        """Return the process's exit status for the engine's result *code*."""
        if not self._args.exit_when_ready:
            return code
        if self._node.ready_seconds is None:
            return exits.FAILED
        return exits.DEGRADED if code == 0 and self._degraded else code

    async def _run_engine_with_signals(self) -> int:
        """Run the node until it stops, handling Unix signals; return the exit code."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._handle_signals)
            nursery.start_soon(self._notifier.run, self._node.alive)
            code = await self._engine.run()
            nursery.cancel_scope.cancel()
        return code

    async def _handle_signals(self, task_status: trio.TaskStatus[None]) -> None:
        stopping = False
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as received:
            task_status.started()
            async for number in received:
                name = signal.Signals(number).name
                if number == signal.SIGHUP:
                    await self._reload_configuration()
                elif stopping:
                    _log.warning("received %s again: forcing the shutdown", name)
                    self._engine.request_force()
                else:
                    stopping = True
                    self._engine.request_stop(name)
                    await self._process_state.record_stopping()

    async def _reload_configuration(self) -> None:
        if self._node.stage is NodeState.READY:
            self._notifier.reloading()
            outcome = await reload(self._engine, self._state)
            self._notifier.ready()
        else:
            _log.warning("SIGHUP ignored: the node is not READY")
            outcome = Outcome(problem="the node is not READY")
        await self._process_state.record_reload(outcome._asdict())

    def _dispatch_boot_event(self, event: Event) -> None:
        """Pass a node startup or shutdown event to the console, the log and systemd."""
        if isinstance(event, events.NodeStopped):
            event = events.NodeStopped(event.at, self._exit_code(event.code))
        self._view.listen(event)
        log_event(event)
        self._notifier.listen(event)
        if isinstance(event, events.NodeStopping | events.RollbackStarted):
            stop = self._engine.runtime.options.stop
            self._notifier.extend_timeout(stop.drain + stop.cleanup + stop.force)
        if isinstance(event, events.NodeReady):
            self._finish_boot_when_ready(event)
        elif isinstance(event, events.ComponentReady) and event.name == Identity.name:
            self._bind_node_id()

    def _bind_node_id(self) -> None:
        """Add the node's id to all further log lines."""
        identity = self._engine.runtime.units[Identity.name].component
        assert isinstance(identity, Identity)
        bind(node_id=identity.node_id)

    def _finish_boot_when_ready(self, event: events.NodeReady) -> None:
        """Handle READY: enable garbage collection, and stop if ``--exit-when-ready`` was given."""
        self._degraded = bool(event.degraded)
        if self._args.modules:
            names = json.dumps(sorted(sys.modules)).encode()
            write_atomically(Path(self._args.modules), names, mode=0o644)
        BOOT_FINDER.uninstall()
        # Objects from the boot are permanent: exclude them from garbage collection.
        gc.freeze()
        gc.enable()
        if self._args.exit_when_ready:
            self._engine.request_stop("--exit-when-ready")

    def _save_boot_report(self, report: JsonObject) -> str | None:
        """Save the report of this node's startup and return the stored file's path."""
        if self._args.report:
            write_report(Path(self._args.report), report)
        return str(
            ReportStore(self._data, self._loaded.settings.boot.keep_reports).write(
                BootReport(report)
            )
        )
