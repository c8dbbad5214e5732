"""Service status notifications to systemd: the sd_notify(3) protocol, without libsystemd.

An unresponsive service manager must not fail or delay the boot, so sends are non-blocking and
errors are logged once. Essential messages (``READY``, ``RELOADING``, ``STOPPING``) are queued when
the socket is full, and resent by :meth:`SystemdNotifier.run`.
"""

from __future__ import annotations

import logging
import math
import os
import socket
import time
from collections.abc import Callable, MutableMapping
from typing import Final

from novacron.boot import events

_log = logging.getLogger("novacron.boot.notify")

_MAX_PENDING: Final = 8  # messages queued while the socket is full; the oldest is dropped first
_RESEND_SECONDS: Final = 0.1
_EXTEND_FACTOR: Final = 2  # safety margin: a late timeout extension would get the node killed
_FULL: Final = (BlockingIOError, InterruptedError)


class SystemdNotifier:
    """An sd_notify client; a no-op without a service manager. Call :meth:`close` when done."""

    def __init__(self, address: str | None, *, watchdog_seconds: float | None = None) -> None:
        """Create a notifier for the ``NOTIFY_SOCKET`` *address*: a path, ``@name``, or None."""
        self._address: bytes | str | None = None
        if address is not None:
            if address[:1] == "@":
                self._address = b"\0" + os.fsencode(address[1:])
            elif address[:1] == "/":
                self._address = address
            else:
                _log.warning(
                    "NOTIFY_SOCKET is neither a path nor an abstract name; systemd notifications are disabled",
                    extra={"notify_socket": address},
                )
        self._watchdog_seconds = watchdog_seconds if self._address is not None else None
        self._socket: socket.socket | None = None
        self._pending: list[bytes] = []
        self._ready_status = ""
        self._error_logged = False

    @classmethod
    def from_environment(
        cls, environment: MutableMapping[str, str] | None = None
    ) -> SystemdNotifier:
        """Create a notifier from ``NOTIFY_SOCKET``, ``WATCHDOG_USEC`` and ``WATCHDOG_PID``.

        The variables are **removed**, so that child processes cannot notify on the node's behalf.
        """
        source = os.environ if environment is None else environment
        address = source.pop("NOTIFY_SOCKET", None) or None
        watchdog = source.pop("WATCHDOG_USEC", None)
        owner = source.pop("WATCHDOG_PID", None)
        return cls(address, watchdog_seconds=watchdog_seconds(watchdog, owner, os.getpid()))

    @property
    def enabled(self) -> bool:
        """Whether there is a service manager to talk to."""
        return self._address is not None

    @property
    def ping_interval(self) -> float | None:
        """Seconds between watchdog pings: half the timeout, as systemd recommends."""
        return None if self._watchdog_seconds is None else self._watchdog_seconds / 2

    def ready(self, status: str = "") -> None:
        """Tell systemd that the node has finished starting or reloading."""
        self._send_notification("READY=1", status=status, keep=True)

    def status(self, status: str) -> None:
        """Send the status line shown by ``systemctl status``."""
        self._send_notification(status=status)

    def stopping(self, status: str = "") -> None:
        """Tell systemd that the node is shutting down."""
        self._send_notification("STOPPING=1", status=status, keep=True)

    def reloading(self) -> None:
        """Notify systemd that a reload has begun; :meth:`ready` ends it."""
        microseconds = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
        self._send_notification("RELOADING=1", f"MONOTONIC_USEC={microseconds}", keep=True)

    def extend_timeout(self, seconds: float) -> None:
        """Extend systemd's current start or stop timeout to *seconds* from now."""
        self._send_notification(f"EXTEND_TIMEOUT_USEC={math.ceil(seconds * 1e6)}")

    async def run(self, alive: Callable[[], bool]) -> None:
        """Ping the systemd watchdog while *alive* returns true, and resend queued messages.

        Runs until cancelled, or returns immediately without a service manager. A blocked event loop
        or a dead node misses its ping, and systemd restarts it.
        """
        if not self.enabled:
            return
        import trio

        from novacron.pacing.retry import seconds_to_tick

        next_ping = trio.current_time()
        while True:
            interval = self.ping_interval
            if interval is not None and trio.current_time() >= next_ping:
                if alive():
                    self._send_notification("WATCHDOG=1")
                next_ping = trio.current_time() + interval
            self._resend_queued_messages()
            wake = math.inf if interval is None else next_ping
            # Wake up even with nothing pending: an event may queue a message at any time.
            now = trio.current_time()
            pause = _RESEND_SECONDS if self._pending else seconds_to_tick(now, 1.0)
            await trio.sleep_until(min(wake, now + pause))

    def listen(self, event: events.Event) -> None:
        """Translate a boot event into sd_notify messages."""
        if not self.enabled:
            return
        match event:
            case events.PhaseStarted():
                self._send_notification(
                    f"EXTEND_TIMEOUT_USEC={math.ceil(max(0.0, event.deadline - event.at) * 1e6)}",
                    status=f"Booting: {event.phase}",
                )
            case events.ComponentProgress():
                self._send_notification(
                    f"EXTEND_TIMEOUT_USEC={math.ceil(_EXTEND_FACTOR * event.extend * 1e6)}",
                    status=f"{self._status_line_prefix}: {event.name}: {event.message}",
                )
            case events.ComponentRetry():
                self.status(
                    f"{self._status_line_prefix}: {event.name} failed, next attempt in {event.delay:.1f} s"
                )
            case events.NodeReady():
                self._ready_status = _format_ready_status_line(event)
                self.ready(self._ready_status)
            case events.ComponentLost():
                self.status(f"Degraded: {event.name} is down")
            case events.ComponentRestored():
                self.status(f"{event.name} recovered. {self._ready_status}")
            case events.BootFailed():
                self.status(f"Boot failed: {event.failure.get('what', '')}")
            case events.NodeStopping():
                self.stopping(f"Stopping: {event.reason}")
            case events.NodeStopped():
                self.status(f"Stopped with exit code {event.code}")

    @property
    def _status_line_prefix(self) -> str:
        """The first word of the systemd status line: Booting, or Restoring once ready."""
        return "Restoring" if self._ready_status else "Booting"

    def close(self) -> None:
        if self._socket is not None:
            self._resend_queued_messages()
            self._socket.close()
            self._socket = None

    def _send_notification(self, *lines: str, status: str = "", keep: bool = False) -> None:
        if self._address is None:
            return
        if status:
            lines = (*lines, "STATUS=" + " ".join(status.split()))
        self._resend_queued_messages()
        datagram = "\n".join(lines).encode(errors="replace")
        # Preserve order: STOPPING must not overtake a queued READY.
        if (self._pending or not self._try_send(datagram)) and keep:
            self._pending = [*self._pending, datagram][-_MAX_PENDING:]

    def _resend_queued_messages(self) -> None:
        while self._pending and self._try_send(self._pending[0]):
            del self._pending[0]

    def _try_send(self, datagram: bytes) -> bool:
        """Send a datagram; return False if the socket is full. Other errors count as sent."""
        assert self._address is not None
        try:
            if self._socket is None:
                kind = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
                self._socket = socket.socket(socket.AF_UNIX, kind)
            self._socket.sendto(datagram, self._address)
        except _FULL:
            return False
        except OSError as exc:
            if not self._error_logged:
                self._error_logged = True
                _log.warning("cannot notify systemd", extra={"why": str(exc)})
        return True


def watchdog_seconds(usec: str | None, owner: str | None, pid: int) -> float | None:
    """Return the watchdog timeout for *pid* from ``WATCHDOG_USEC`` and ``WATCHDOG_PID``, if any."""
    if usec is None or not usec.isascii() or not usec.isdecimal() or int(usec) == 0:
        return None
    if owner is not None and owner != str(pid):
        return None
    return int(usec) / 1e6


def _format_ready_status_line(event: events.NodeReady) -> str:
    words = f"Ready in {event.seconds:.3f} s"
    if event.degraded:
        words += f", degraded: {', '.join(str(entry['name']) for entry in event.degraded)}"
    if event.addresses:
        served = ", ".join(f"{kind} {address}" for kind, address in event.addresses.items())
        words += f"; {served}"
    return words
