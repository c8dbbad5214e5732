"""The base class of both ends of a transfer: its state, its view and its stored record."""

from __future__ import annotations

import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, ClassVar, Final, Literal

import trio

from novacron.dwcp.amst.transfers.client import TransferClient
from novacron.dwcp.amst.transfers.context import TransferContext
from novacron.dwcp.amst.transfers.counters import TransferCounters
from novacron.dwcp.amst.transfers.messages import FileFault
from novacron.dwcp.amst.transfers.store import ENDED, TransferRecord
from novacron.dwcp.errors import ObjectRefusedError, TransferCancelledError
from novacron.dwcp.link import Link
from novacron.errors import NovaCronError
from novacron.log import spans
from novacron.observe import Counter
from novacron.pacing import clock

if TYPE_CHECKING:
    from novacron import responses

logger = logging.getLogger("novacron.dwcp.transfers")


TRANSFERS: Final = Counter(
    "novacron_dwcp_transfers_ended_total", "Transfers that ended.", ("role", "result")
)

MAX_ERRORS: Final = 20
"""Failed or skipped files listed in a transfer's status."""


class Transfer(ABC):
    """One end of a transfer: a new one, or one restored from its *record* after a restart."""

    role: ClassVar[Literal["sender", "receiver"]]

    def __init__(self, context: TransferContext, record: TransferRecord) -> None:
        self.context = context
        self.record = record
        self.id = bytes.fromhex(record.id)
        self.peer = record.peer
        self.options = record.options
        self.tenant = record.options.tenant
        """Empty at a receiver until the sender names it."""
        self.destination = record.destination or record.options.path
        self.store = context.outgoing if self.role == "sender" else context.incoming
        self.client = TransferClient(context.network, context.bodies, record.peer)
        self.counters = TransferCounters(
            record.totals, "sent" if self.role == "sender" else "received"
        )
        self.log = logging.LoggerAdapter(logger, {"transfer": record.id, "peer": record.peer})
        self.span = spans.begin(f"transfer {self.role}")
        self.state, self.why, self.remedy = "waiting", "", ""
        self.notify: Callable[[], None] = lambda: None
        self.error: NovaCronError | None = None
        """Why the transfer failed, or that it was cancelled."""
        self.errors: list[FileFault] = []
        self.skipped: list[FileFault] = []
        self.current = ""
        self.link: Link | None = None
        self.ended_event = trio.Event()
        self._last_link = ("", 0, False)
        self._changes = trio.lowlevel.ParkingLot()
        self._saving = trio.Lock()
        self._cancelled_at: float | None = None
        if record.finished_at is not None:
            self.state, self.why, self.remedy = record.state, record.why, record.remedy
            if record.state != "done":
                self.error = ObjectRefusedError(record.why, remedy=record.remedy)
            self.ended_event.set()

    @property
    def ended(self) -> bool:
        return self.state in ENDED

    @property
    def seconds_left(self) -> float:
        """Seconds until the deadline; infinite if there is none."""
        return (self.options.deadline_at or math.inf) - clock.wall()

    async def wait(self) -> None:
        """Wait for the transfer to end; raise :attr:`error` unless it succeeded."""
        await self.ended_event.wait()
        if self.error is not None:
            raise self.error

    @abstractmethod
    async def control(self, action: str, limit_bps: int = 0) -> None:
        """Pause, resume, cancel or rate-limit the transfer; raise if the sender is unreachable."""

    def view(self) -> responses.Transfer:
        """Return the transfer's status, for the API."""
        record, options, totals = self.record, self.options, self.counters.totals()
        mover, protocol, encrypted = self._last_link
        rate, wire_rate, eta = self.counters.rates() if self.state == "moving" else (0.0, 0.0, None)
        return {
            "id": record.id,
            "direction": "send" if self.role == "sender" else "receive",
            "role": self.role,
            "peer": self.peer,
            "state": self.state,
            "why": self.why,
            "remedy": self.remedy,
            "paths": options.paths,
            "destination": self.destination,
            "created_at": record.created_at,
            "started_at": record.started_at,
            "finished_at": record.finished_at,
            "files_total": totals.files_total,
            "files_done": totals.files_done,
            "files_skipped": totals.files_skipped,
            "bytes_total": totals.bytes_total,
            "bytes_done": totals.bytes_done,
            "bytes_moved": totals.bytes_moved,
            "bytes_zero": totals.bytes_zero,
            "bytes_resent": totals.bytes_resent,
            "bytes_deduplicated": totals.bytes_deduplicated,
            "wire_bytes": totals.wire_bytes,
            "coding": self.counters.compression_report().as_json(),
            "rate_bps": rate,
            "wire_rate_bps": wire_rate,
            "eta_seconds": eta,
            "streams": self.link.statistics().counters.streams if self.link is not None else 0,
            "mover": mover,
            "protocol": protocol,
            "encrypted": encrypted,
            "priority": options.priority,
            "limit_bps": options.limit_bps,
            "floor_bps": options.floor_bps,
            "deadline_at": options.deadline_at,
            "current": self.current,
            "errors": [{"path": fault.path, "why": fault.why} for fault in self.errors],
            "skipped": [{"path": fault.path, "why": fault.why} for fault in self.skipped],
        }

    def set_state(self, state: str, why: str = "", remedy: str = "") -> None:
        """Set the transfer's state, unless it has ended."""
        if self.ended:
            return
        if self.record.started_at is None and state in ("moving", "finishing"):
            self.record = self.record._replace(started_at=clock.wall())
        self.state, self.why, self.remedy = state, why, remedy
        self._changes.unpark_all()
        self.notify()

    def end(self, state: str, error: NovaCronError | None = None) -> None:
        """End the transfer in the final *state*, unless it has already ended."""
        if self.ended:
            return
        self.detach_link()
        self.counters.close()
        self.record = self.record._replace(finished_at=clock.wall())
        self.current = ""
        if state == "cancelled" and error is None:
            error = TransferCancelledError("the transfer was cancelled")
        self.error = error
        self.set_state(
            state,
            _format_error_reason(error) if error else "",
            format_remedy(error) if error else "",
        )
        TRANSFERS.inc(self.role, state)
        moved = self.counters.totals().bytes_moved
        if self.span is not None:
            self.span.set_attributes(transfer=self.record.id, state=state, moved_bytes=moved)
            self.span.end(self.why if state == "failed" else "")
        if state == "failed":
            self.log_event(logging.WARNING, f"failed: {error}", bytes=moved)
        else:
            self.log_event(logging.INFO, "cancelled" if error else "completed", bytes=moved)
        self.ended_event.set()

    def log_event(self, level: int, event: str, **facts: object) -> None:
        facts |= {"transfer": self.record.id, "peer": self.peer, "path": self.destination}
        logger.log(level, "transfer %s", event, extra=facts)

    def attach_link(self, link: Link) -> None:
        self.link = link
        self._last_link = (link.transport, link.protocol, link.encrypted)
        self.counters.begin_attempt(link)

    def detach_link(self) -> None:
        self.counters.end_attempt()
        self.link = None

    def record_file_error(self, path: str, error: NovaCronError) -> None:
        if len(self.errors) < MAX_ERRORS:
            self.errors.append(FileFault(path, _format_error_reason(error)))

    async def checkpoint(self) -> None:
        """Store the progress of a running transfer, in case the node is killed."""
        await self.save()

    async def save_cancellation(self) -> None:
        """Persist a cancellation before it is reported, so that a crash cannot undo it."""
        self._cancelled_at = clock.wall()
        await self.save()

    async def save(self) -> None:
        """Write the transfer's state and progress to disk; a failure is only logged."""
        with trio.CancelScope(shield=True):
            async with self._saving:  # the newest state must be written last
                self.record = self.record._replace(
                    options=self.options,
                    totals=self.counters.totals(),
                    destination=self.destination,
                    state=self.state,
                    why=self.why,
                    remedy=self.remedy,
                )
                record = self.record
                if self._cancelled_at is not None and not self.ended:
                    record = record._replace(
                        state="cancelled",
                        why="the transfer was cancelled",
                        remedy="",
                        finished_at=self._cancelled_at,
                    )
                try:
                    await trio.to_thread.run_sync(self.store.save, record)
                except OSError as exc:
                    # The transfer continues; only a node restart would lose progress.
                    self.log.warning("cannot save the state of a transfer: %s", exc.strerror)


def _format_error_reason(error: NovaCronError) -> str:
    return f"{error.what}: {error.why}" if error.why else error.what


def format_remedy(error: NovaCronError) -> str:
    """Return an error's remedy with its configuration key appended."""
    return f"{error.remedy} [{error.key}]".lstrip() if error.key else error.remedy
