"""A client for QMP, QEMU's monitor protocol: commands with timeouts, and events."""

from __future__ import annotations

import array
import json
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import trio

from novacron.component import JsonObject
from novacron.pacing import clock, stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmError, VmUnresponsiveError
from novacron.vm.qemu.activity import wait_while_active
from novacron.vm.qemu.processes import Activity, MonitorStream, Processes

TIMEOUT_SECONDS = hang_timeout(5.0)
"""Per command. A healthy QEMU responds in milliseconds, or tenths of a second on a busy host."""
MAX_LINE_BYTES = 16 * 1024 * 1024
CHUNK_BYTES = 65536
MAX_ERROR_CHARACTERS = 2000
UNSOLICITED_PER_SECOND = 1000
"""Limits messages other than replies: a guest can cause events at will, as with a failing disk."""
UNSOLICITED_BYTES_PER_SECOND = 1024 * 1024
MAX_EVENT_AGE_SECONDS = 60
"""An older timestamp means that the host's clock was set, or that QEMU lies."""

# QEMU polls for each single byte, and some commands are part of a migration's downtime.
_encode = json.JSONEncoder(separators=(",", ":")).encode

EventHandler = Callable[[str, JsonObject, float], None]
"""Gets an event's name, its data, and when QEMU emitted it by Trio's clock."""


class QmpError(VmError):
    """QEMU refused a command."""

    code = "vm.qemu"

    def __init__(self, command: str, kind: str, text: str) -> None:
        super().__init__(f"QEMU refused {command}", why=text)
        self.kind = kind
        self.text = text


class QmpMonitor:
    """A QMP connection to one QEMU. Its owner must run :meth:`listen` in a task."""

    def __init__(self, stream: MonitorStream, on_event: EventHandler) -> None:
        self._stream = stream
        self._on_event = on_event
        self._waiting: dict[int, _Reply] = {}
        self._number = 0
        self._send_lock = trio.Lock()
        self.closed = False

    @classmethod
    async def open(
        cls,
        processes: Processes,
        path: Path,
        on_event: EventHandler,
        timeout_seconds: float = TIMEOUT_SECONDS,
    ) -> QmpMonitor:
        """Connect to the QMP socket *path* and negotiate capabilities.

        Raises:
          OSError: nothing is listening.
          VmUnresponsiveError: no greeting, as when QEMU is frozen or has another client.
        """
        stream = await processes.connect(path)
        monitor = cls(stream, on_event)
        try:
            with stalls.fail_after(timeout_seconds):
                greeting, rest = await _read_line(stream)
                if "QMP" not in _parse_message(greeting):
                    raise ValueError("no QMP greeting")
                await stream.send_all(b'{"execute":"qmp_capabilities"}\n')
                _, rest = await _read_line(stream, rest)
        except trio.TooSlowError:
            monitor.close()
            raise VmUnresponsiveError(
                "QEMU's monitor is not responding", why=f"timed out after {timeout_seconds:g} s"
            ) from None
        except (trio.BrokenResourceError, ValueError) as exc:
            monitor.close()
            raise VmUnresponsiveError("the QMP handshake with QEMU failed", why=str(exc)) from exc
        except BaseException:
            monitor.close()
            raise
        monitor._rest = rest
        return monitor

    _rest = b""

    async def execute(
        self,
        command: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        within: float = TIMEOUT_SECONDS,
        descriptor: int | None = None,
        sample: Callable[[], Activity] | None = None,
        is_hurried: Callable[[], bool] | None = None,
        followed_by: Mapping[str, Any] | None = None,
    ) -> Any:
        """Send a QMP command, passing *descriptor* with it, and return its result.

        With a way to *sample* QEMU's threads, the timeout *within* runs only while they make no
        progress, and *is_hurried* can cut it short. The QMP message *followed_by* is sent in the
        same write, and its result is ignored.

        Raises:
          QmpError: QEMU rejected the command.
          VmUnresponsiveError: it timed out or the connection closed. The command may have run.
        """
        self._number += 1
        number = self._number
        message: JsonObject = {"execute": command, "id": number}
        if arguments:
            message["arguments"] = dict(arguments)
        messages = [message, dict(followed_by)] if followed_by else [message]
        lines = b"".join(_encode(one).encode() + b"\n" for one in messages)
        reply = self._waiting[number] = _Reply()
        began = trio.current_time()
        try:
            with stalls.fail_after(within):
                async with self._send_lock:
                    await self._send_with_descriptor(lines, descriptor)
                if sample is None:
                    await reply.came.wait()
            if sample is not None and not await wait_while_active(
                reply.came, sample, within, is_hurried=is_hurried
            ):
                raise trio.TooSlowError
        except trio.TooSlowError:
            waited_seconds = within if sample is None else round(trio.current_time() - began)
            raise VmUnresponsiveError(
                f"QEMU did not respond to {command}", why=f"timed out after {waited_seconds:g} s"
            ) from None
        except (trio.BrokenResourceError, trio.ClosedResourceError, OSError) as exc:
            raise _qmp_closed_error(command) from exc
        finally:
            del self._waiting[number]
        if reply.message is None:
            raise _qmp_closed_error(command)
        match reply.message:
            case {"error": {"class": str(kind), "desc": str(text)}}:
                raise QmpError(command, kind[:MAX_ERROR_CHARACTERS], text[:MAX_ERROR_CHARACTERS])
            case {"error": _}:
                raise QmpError(command, "", "QEMU gave no reason")
        return reply.message.get("return")

    async def listen(self) -> None:
        """Dispatch QMP replies and events until the connection closes."""
        rest = self._rest
        budget_spent_until = 0.0
        try:
            while True:
                line, rest = await _read_line(self._stream, rest)
                match message := _parse_message(line):
                    case {"event": str(name)} if isinstance(data := message.get("data", {}), dict):
                        self._on_event(name, data, trio.current_time() - _age_seconds(message))
                    case {"id": int(number)} if (
                        reply := self._waiting.get(number)
                    ) and reply.message is None:
                        reply.message = message
                        reply.came.set()
                        continue
                cost_seconds = 1 / UNSOLICITED_PER_SECOND + len(line) / UNSOLICITED_BYTES_PER_SECOND
                now = trio.current_time()
                budget_spent_until = max(budget_spent_until, now) + cost_seconds
                if budget_spent_until > now + 1:
                    await trio.sleep_until(budget_spent_until - 1)
        except (trio.BrokenResourceError, trio.ClosedResourceError, ValueError):
            return
        finally:
            self.close()
            for reply in self._waiting.values():
                reply.came.set()

    def close(self) -> None:
        """Close the QMP socket."""
        self.closed = True
        self._stream.socket.close()

    async def _send_with_descriptor(self, data: bytes, descriptor: int | None) -> None:
        """Send bytes to QEMU's monitor socket, passing a file descriptor if one is given."""
        # A descriptor goes with the first part; the command finds it by QEMU's order of arrival.
        packed = [] if descriptor is None else [array.array("i", [descriptor])]
        ancillary = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, one) for one in packed]
        sent = 0
        try:
            while sent < len(data):
                sent += await self._stream.socket.sendmsg([data[sent:]], ancillary)
                ancillary = []
        except BaseException:
            if sent:
                # QEMU would read the next command as the rest of this one, so reconnect.
                self.close()
            raise


class _Reply:
    __slots__ = ("came", "message")

    def __init__(self) -> None:
        self.came = trio.Event()
        self.message: JsonObject | None = None


async def _read_line(stream: MonitorStream, rest: bytes = b"") -> tuple[bytes, bytes]:
    """Return the next line and the rest. Raises BrokenResourceError at EOF, ValueError if too long."""
    pieces = [rest]
    length = len(rest)
    while b"\n" not in pieces[-1]:
        piece = await stream.receive_some(CHUNK_BYTES)
        if not piece:
            raise trio.BrokenResourceError("QEMU closed its monitor")
        pieces.append(bytes(piece))
        length += len(piece)
        if length > MAX_LINE_BYTES:
            raise ValueError(f"a QMP message exceeds {MAX_LINE_BYTES} bytes")
    line, _, rest = b"".join(pieces).partition(b"\n")
    return line, rest


def _parse_message(line: bytes) -> JsonObject:
    """Parse a QMP message. Raises ValueError unless it is a JSON object."""
    try:
        message = json.loads(line)
    except RecursionError:
        raise ValueError("a QMP message is nested too deeply") from None
    if not isinstance(message, dict):
        raise ValueError("a QMP message is not a JSON object")
    return message


def _age_seconds(event: JsonObject) -> float:
    """Return how long ago QEMU emitted an event, or 0 if its timestamp is implausible."""
    match event.get("timestamp"):
        case {"seconds": int(seconds), "microseconds": int(microseconds)}:
            age_microseconds = clock.wall_ns() // 1000 - seconds * 10**6 - microseconds
            if 0 <= age_microseconds <= MAX_EVENT_AGE_SECONDS * 10**6:
                return age_microseconds / 1e6
    return 0.0


def _qmp_closed_error(command: str) -> VmUnresponsiveError:
    return VmUnresponsiveError(f"cannot send {command} to QEMU", why="the QMP connection closed")
