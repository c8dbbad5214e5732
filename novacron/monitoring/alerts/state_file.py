"""Persists active alerts and each receiver's delivery state across restarts."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import trio

from novacron.durable import write_durably
from novacron.files import documents
from novacron.monitoring.alerts.core import Alert
from novacron.monitoring.alerts.promql import Labels
from novacron.record import Record

log = logging.getLogger("novacron.alerts")

WRITE_TIMEOUT_SECONDS = 5.0  # a hung disk must not delay the alert about it


class ReceiverState(Record):
    unsent: list[Alert]
    notified_at: float | None  # seconds since the epoch; None if a notification is due now
    withheld: Sequence[Labels] = ()  # firing alerts that another one stands for


class AlertState(Record):
    active: list[Alert]
    receivers: dict[str, ReceiverState]  # by id


class AlertStateFile:
    """The alert state file, written only when an alert begins, fires, ends or is delivered."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved = _comparison_key(AlertState([], {}))
        # A write that was abandoned keeps the token, so it cannot overtake a later one.
        self._limiter = trio.CapacityLimiter(1)
        self.failure = ""  # why the last write failed, until one succeeds

    def load(self) -> AlertState:
        """Read the saved alert state; empty if the file is missing or invalid. Blocks."""
        try:
            body = documents.decode(self._path.read_bytes())
            receivers = {
                id: ReceiverState(
                    _parse_stored_alerts(one["unsent"]),
                    one["notified_at"],
                    [frozenset(dict(labels).items()) for labels in one.get("withheld", ())],
                )
                for id, one in body["receivers"].items()
            }
            state = AlertState(_parse_stored_alerts(body["active"]), receivers)
        except FileNotFoundError:
            return AlertState([], {})
        except (OSError, ValueError, KeyError, TypeError) as exc:
            log.warning("cannot restore the alert state from %s: %s", self._path, exc)
            return AlertState([], {})
        self._saved = _comparison_key(state)
        return state

    async def save(self, state: AlertState) -> None:
        """Write *state* if it has changed, even during shutdown. Never raises."""
        key = _comparison_key(state)
        if key == self._saved and not self.failure:
            return
        # Before the write: another caller must compare with what will be on the disk.
        self._saved = key
        why = f"timed out after {WRITE_TIMEOUT_SECONDS:g} s"
        with trio.move_on_after(WRITE_TIMEOUT_SECONDS) as scope:
            scope.shield = True
            try:
                await trio.to_thread.run_sync(
                    self._write, state, abandon_on_cancel=True, limiter=self._limiter
                )
                self.failure = ""
                return
            except OSError as exc:
                why = exc.strerror or str(exc)
        failure = f"alert state would be lost on restart: cannot write {self._path}: {why}"
        if failure != self.failure:
            log.warning("%s", failure)
        self.failure = failure

    def _write(self, state: AlertState) -> None:
        """Durably write the alert state as checksummed JSON. Blocks."""
        receivers = {
            id: one._asdict()
            | {
                "unsent": [alert._asdict() for alert in one.unsent],
                "withheld": [dict(labels) for labels in one.withheld],
            }
            for id, one in state.receivers.items()
        }
        active = [alert._asdict() for alert in state.active]
        body = {"version": 1, "active": active, "receivers": receivers}
        write_durably(self._path, documents.encode(body))


def _parse_stored_alerts(stored: list[dict[str, Any]]) -> list[Alert]:
    return [Alert._read(one) for one in stored]


def _comparison_key(state: AlertState) -> object:
    """Return the alert state without annotations, which may change at each evaluation."""

    def alert_comparison_keys(alerts: list[Alert]) -> object:
        """Return each alert's labels, state and start time, to detect changes worth saving."""
        return {(alert.key, alert.state, alert.since) for alert in alerts}

    return alert_comparison_keys(state.active), {
        id: (alert_comparison_keys(one.unsent), one.notified_at, set(one.withheld))
        for id, one in state.receivers.items()
        if one.unsent or one.withheld or one.notified_at is not None
    }
