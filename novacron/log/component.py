"""The logger component: the log file in the data directory."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any, ClassVar

import trio

from novacron.component import (
    Criticality,
    Health,
    HealthDepth,
    HealthState,
    NodeView,
    ObservableComponent,
    Phase,
    ReloadableComponent,
)
from novacron.config.schema import SystemSettings
from novacron.data_directory import DataDirectory
from novacron.log import early, formatters
from novacron.log.writer import LogWriter
from novacron.pacing.timeouts import hang_timeout

log = logging.getLogger("novacron.log")

FILE_NAME = "novacron.log"

OPEN_TIMEOUT_SECONDS = 1.0  # then the boot continues, queueing lines until the file opens


class _FileHandler(logging.Handler):
    """Formats records in the caller's thread, before their arguments can change."""

    def __init__(self, writer: LogWriter) -> None:
        super().__init__()
        self.writer = writer
        self.setFormatter(formatters.JsonFormatter())

    def emit(self, record: logging.LogRecord) -> None:
        self.writer.put(self.format(record))


class Logger(ReloadableComponent, ObservableComponent):
    """Also logs to a file, as JSON lines. A disk error causes a warning, never a failed boot."""

    name: ClassVar[str] = "logger"
    phase: ClassVar[Phase] = Phase.PRE_INIT
    criticality: ClassVar[Criticality] = Criticality.CRITICAL
    reloadable_keys: ClassVar[frozenset[str]] = frozenset({"system.log_level"})

    def __init__(self, settings: SystemSettings, data: DataDirectory, node: NodeView) -> None:
        self.settings = settings
        self.data = data
        self.node = node
        self._writer: LogWriter | None = None
        self._handler: _FileHandler | None = None
        self._warning = ""

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Open the log file and write the records buffered so far."""
        early.set_level(self.settings.log_level)
        formatters.bind(boot_id=self.node.boot_id)
        if not self.settings.log_file:
            early.flush_buffer(lambda record: None)
            return
        token = trio.lowlevel.current_trio_token()
        opened = trio.Event()

        def call_in_trio_thread(call: Any, *args: Any) -> None:
            try:
                token.run_sync_soon(call, *args)
            except trio.RunFinishedError:
                return  # The node has stopped.

        self._writer = LogWriter(
            self.data.log / FILE_NAME,
            self.settings.log_file_bytes,
            self.settings.log_file_count,
            on_failure=lambda reason: call_in_trio_thread(self._warn_log_file_unwritable, reason),
            on_open=lambda: call_in_trio_thread(opened.set),
            on_recovery=lambda: call_in_trio_thread(self._withdraw_warning),
            notice=_loss_notice,
        )
        self._handler = _FileHandler(self._writer)
        lost = early.flush_buffer(self._handler.emit)
        logging.getLogger().addHandler(self._handler)
        self._writer.start()
        if lost:
            log.warning(
                "early log records were dropped before the log file opened", extra={"lost": lost}
            )
        with trio.move_on_after(OPEN_TIMEOUT_SECONDS):
            await opened.wait()

    async def shutdown(self) -> None:
        """Write the queued lines and close the log file."""
        handler, self._handler = self._handler, None
        writer, self._writer = self._writer, None
        if handler is not None:
            logging.getLogger().removeHandler(handler)
        if writer is not None:
            # The thread's own deadline is within stop_timeout: a hung disk costs that, no more.
            await trio.to_thread.run_sync(writer.close, hang_timeout(self.stop_timeout / 2))

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report degraded health while the log file cannot be written."""
        writer = self._writer
        if writer is None or writer.failure is None:
            return Health(HealthState.HEALTHY, details=self.statistics())
        return Health(
            HealthState.DEGRADED,
            f"cannot write the log file {writer.path}: {writer.failure}; logging to standard error only",
            self.statistics(),
        )

    async def reload(self, settings: SystemSettings) -> None:
        """Apply ``system.log_level``."""
        self.settings = settings
        early.set_level(settings.log_level)

    def statistics(self) -> Mapping[str, Any]:
        """Return the log file's path, its write error and the number of dropped lines."""
        writer = self._writer
        if writer is None:
            return {"file": None, "dropped": 0}
        return {"file": str(writer.path), "dropped": writer.dropped, "failure": writer.failure}

    def _warn_log_file_unwritable(self, reason: str) -> None:
        path = self.data.log / FILE_NAME
        self._warning = (
            f"cannot write the log file {path} ({reason}); logging to standard error only. "
            "Make it writable for this user, or set system.log_file to false [system.log_file]"
        )
        self.node.warn(self._warning)

    def _withdraw_warning(self) -> None:
        self.node.withdraw_warning(self._warning)


def _loss_notice(lost: int) -> str:
    """Return a JSON log line that reports how many lines were dropped."""
    record = logging.makeLogRecord(
        {
            "name": "novacron.log",
            "levelno": logging.WARNING,
            "levelname": "WARNING",
            "msg": "log lines were lost because the file could not keep up",
            "lost": lost,
        }
    )
    return formatters.JsonFormatter().format(record)
