"""The client for the QEMU guest agent.

The guest can write anything to the agent's port. Every response is validated here, and an invalid
one counts as no agent.
"""

from __future__ import annotations

import base64
import ipaddress
import json
import math
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

import trio

from novacron.component import JsonObject
from novacron.pacing import clock, stalls
from novacron.pacing.retry import backoff_delays
from novacron.record import Record
from novacron.system.unix_sockets import connect
from novacron.units import MIB
from novacron.vm.errors import VmConflictError, VmError, VmOutputError, VmUnresponsiveError
from novacron.vm.qemu.agent_responses import NICS, ExecStarted, ExecStatus

TIMEOUT_SECONDS = 5.0
STALL_SECONDS = 30.0
"""How long the agent may be silent while a command's input or output is transferred."""
BUSY_SECONDS = 20.0
"""How long a silent agent is asked again even if the command has a short timeout."""
MAX_INPUT_BYTES = 32 * MIB  # for a command's stdin; the agent parses at most 64 MiB, in base64
MAX_OUTPUT_BYTES = 16 * MIB  # for each of stdout and stderr: the agent discards the rest
MAX_RESPONSE_BYTES = 4 * MIB
MAX_RESULT_BYTES = 3 * MAX_OUTPUT_BYTES  # for the response with both outputs, in base64
MAX_STALE_LINES = 100  # skipped at the start of a session; an abandoned session leaves two
MAX_SYNC_BYTES = 100
CHUNK_BYTES = 65536
MAX_JSON_VALUES = 100_000
"""Per response. Millions would stall the node's event loop, and take gigabytes to parse."""
MAX_ADDRESSES = 64
"""Reported for one guest: they are sent to every node with the list of VMs."""
MAX_ERROR_CHARACTERS = 500

T = TypeVar("T")


class Interface(Record):
    """A network interface as the guest sees it."""

    name: str
    addresses: tuple[str, ...]
    received: int
    sent: int
    """Bytes since the guest started."""
    is_counted: bool = False  # whether the agent has told these
    mac: str = ""  # in lower case
    prefixes: Mapping[str, int] = {}  # by address


class ExecResult(Record):
    """The exit code and output of a program run in the guest."""

    exit_code: int
    stdout: bytes
    stderr: bytes
    truncated: bool  # whether the agent discarded output


class _HandshakeTimeoutError(trio.TooSlowError):
    """No command was sent, so it can be sent again."""


class GuestAgent:
    """A guest agent client on the socket *path*. QEMU's port allows one session at a time."""

    def __init__(self, path: Path, name: str) -> None:
        self._path = path
        self._name = name
        self._lock = trio.Lock()

    async def ping(self, timeout_seconds: float = TIMEOUT_SECONDS) -> bool:
        """Return whether the guest agent responds."""
        try:
            async with self._session(timeout_seconds):
                return True
        except VmUnresponsiveError:
            return False

    async def call(self, command: str, within: float = TIMEOUT_SECONDS, **arguments: Any) -> Any:
        """Send one command to the agent and return its result, which the caller must validate.

        Raises VmUnresponsiveError if the agent is absent or times out, and VmError if it refuses.
        """
        async with self._session(within) as session:
            return await session.request(command, arguments)

    @asynccontextmanager
    async def reserved(self) -> AsyncIterator[GuestAgent]:
        """Lock the guest agent during the block, and yield the client to use inside it."""
        async with self._lock:
            yield GuestAgent(self._path, self._name)

    async def shut_down(self) -> None:
        """Ask the guest to power off. On success the agent sends no response."""
        async with self._session(TIMEOUT_SECONDS) as session:
            await session.send_command("guest-shutdown", {"mode": "powerdown"})

    async def set_clock(self) -> None:
        """Set the guest's clock to the host's. Raises as :meth:`call`."""
        async with self._session(TIMEOUT_SECONDS) as session:
            # Read only now: the wait for the agent may have been long.
            await session.request("guest-set-time", {"time": clock.wall_ns()})

    async def run(
        self,
        command: Sequence[str],
        data: bytes | None,
        timeout_seconds: float,
        is_installed: Callable[[], Awaitable[bool]] | None = None,
    ) -> ExecResult:
        """Run a program in the guest and return its exit code and output.

        An agent that is silent but *is_installed* is asked again for a while.

        Raises:
          VmUnresponsiveError: there is no agent, or the program timed out; it is left running.
          VmConflictError: the program was not found.
          VmOutputError: the output is too large or was lost.
        """
        with stalls.stopwatch() as starting:
            pid = await self._start_guest_program(command, data, timeout_seconds, is_installed)
            # The API allows only that much for the start, however long it takes.
            late_seconds = max(0.0, starting.elapsed_seconds - STALL_SECONDS)
        with stalls.move_on_after(timeout_seconds - late_seconds):
            ended = self._validate_response(
                _exec_result, await self._wait_for_program_exit(command[0], pid)
            )
            if ended.truncated:
                raise VmOutputError(
                    f"the output of {command[0]} in {self._name} is too large",
                    why=f"the command exited with status {ended.exit_code}, but the guest agent "
                    f"only returns output below {MAX_OUTPUT_BYTES // MIB} MiB",
                    remedy="write the output to a file in the guest, or use `novacron vm ssh`",
                )
            return ended
        raise VmUnresponsiveError(
            f"{command[0]} did not finish in {self._name}",
            why=f"timed out after {timeout_seconds:g} s waiting for the command or its output",
            remedy="raise --timeout, or run the command in the background",
        )

    async def _start_guest_program(
        self,
        command: Sequence[str],
        data: bytes | None,
        timeout_seconds: float,
        is_installed: Callable[[], Awaitable[bool]] | None,
    ) -> int:
        arguments: JsonObject = {
            "path": command[0],
            "arg": list(command[1:]),
            "capture-output": True,
        }
        if data is not None:
            arguments["input-data"] = base64.b64encode(data).decode()
        busy_seconds = max(BUSY_SECONDS, timeout_seconds - STALL_SECONDS)
        with stalls.move_on_after(max(timeout_seconds, STALL_SECONDS)) as waiting:
            while True:
                try:
                    response = await self._transfer("guest-exec", arguments, MAX_RESPONSE_BYTES)
                    return self._validate_response(ExecStarted.model_validate, response).pid
                except VmUnresponsiveError as exc:
                    # After the handshake, the agent may have started the program.
                    is_unsent = isinstance(exc.__cause__, _HandshakeTimeoutError)
                    if not (is_unsent and is_installed and await is_installed()):
                        raise
                    if waiting.elapsed_seconds > busy_seconds:
                        raise VmUnresponsiveError(
                            f"the guest agent of {self._name} is not responding",
                            why="the agent was started, but the guest is overloaded or hangs",
                            remedy=f"try again, or look at `novacron vm console {self._name}`",
                        ) from exc
                except VmError as exc:
                    if not _is_frozen(exc):
                        raise VmConflictError(
                            f"cannot run {command[0]} in {self._name}",
                            why=exc.why,
                            remedy="check that the program exists in the guest, or use its full path",
                        ) from exc
                await trio.sleep(0.1)
        raise VmUnresponsiveError(
            f"cannot run {command[0]} in {self._name}",
            why="the guest agent is busy, or the guest's file systems are frozen",
            remedy="raise --timeout",
        )

    async def _wait_for_program_exit(self, program: str, pid: int) -> ExecStatus:
        pauses = backoff_delays(0.01, 0.5, factor=1.5)
        while True:
            try:
                # One session per poll, so that other callers can run in between.
                response = await self._transfer("guest-exec-status", {"pid": pid}, MAX_RESULT_BYTES)
            except VmUnresponsiveError as exc:
                # The guest may just be busy with the program.
                if not isinstance(exc.__cause__, trio.TooSlowError):
                    raise
            except VmError as exc:
                if not _is_frozen(exc):
                    raise VmOutputError(
                        f"the output of {program} in {self._name} was lost",
                        why=f"the guest agent no longer knows the command ({exc.why})",
                        remedy="the guest or its agent may have restarted; check whether the "
                        "command took effect before you repeat it",
                    ) from exc
            else:
                status = self._validate_response(ExecStatus.model_validate, response)
                if status.exited:
                    return status
            await trio.sleep(next(pauses))

    async def _transfer(self, command: str, arguments: JsonObject, max_bytes: int) -> Any:
        """Run an agent command that times out only when stalled: results are delivered only once."""
        async with self._session(TIMEOUT_SECONDS, stall_only=True) as session:
            return await session.request(command, arguments, max_bytes)

    async def interfaces(self) -> list[Interface]:
        """Return the guest's network interfaces, except loopback."""
        response = await self.call("guest-network-get-interfaces")
        found = []
        room = MAX_ADDRESSES
        for nic in self._validate_response(NICS.validate_python, response):
            addresses = [address.text for address in nic.addresses]
            if "127.0.0.1" in addresses or nic.name == "lo":
                continue
            routed = [text for text in addresses if _is_routable(text)][:room]
            room -= len(routed)
            counted = nic.statistics
            prefixes = {one.text: one.prefix for one in nic.addresses if one.prefix}
            found.append(
                Interface(
                    nic.name,
                    tuple(routed),
                    counted.rx_bytes,
                    counted.tx_bytes,
                    is_counted=bool(counted.model_fields_set),
                    mac=nic.mac.lower(),
                    prefixes={
                        one: prefixes[one] for one in routed if 0 < prefixes.get(one, 0) <= 128
                    },
                )
            )
        return found

    def _validate_response(self, read: Callable[[Any], T], response: object) -> T:
        try:
            return read(response)
        except ValueError as exc:
            raise self._invalid_response_error() from exc

    def _invalid_response_error(self) -> VmUnresponsiveError:
        return VmUnresponsiveError(
            f"the guest agent of {self._name} sent an invalid response",
            why="the program on the agent's port does not follow the protocol of qemu-guest-agent",
            remedy="restart qemu-guest-agent in the guest",
        )

    @asynccontextmanager
    async def _session(
        self, timeout_seconds: float, *, stall_only: bool = False
    ) -> AsyncIterator[_AgentSession]:
        """Open an agent session. With *stall_only*, the timeout limits only the handshake."""
        stream: trio.SocketStream | None = None
        is_synchronised = False
        try:
            with stalls.fail_after(math.inf if stall_only else timeout_seconds) as scope:
                async with self._lock:
                    if stall_only:
                        scope.restart(timeout_seconds)
                    stream = await connect(self._path)
                    session = _AgentSession(stream)
                    await session.synchronise()
                    is_synchronised = True
                    if stall_only:
                        session.time_out_only_on_stall(scope)
                    yield session
        except ValueError as exc:
            raise self._invalid_response_error() from exc
        except (trio.TooSlowError, trio.BrokenResourceError, OSError) as exc:
            is_unanswered = isinstance(exc, trio.TooSlowError) and not is_synchronised
            raise VmUnresponsiveError(
                f"the guest agent of {self._name} is not responding",
                why="the agent is not installed, or the guest is still booting",
                remedy="install qemu-guest-agent in the guest, or wait",
            ) from (_HandshakeTimeoutError() if is_unanswered else exc)
        finally:
            if stream is not None:
                stream.socket.close()


class _AgentSession:
    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._rest = b""
        self._scope: stalls.Timeout | None = None

    def time_out_only_on_stall(self, scope: stalls.Timeout) -> None:
        """Replace the guest agent session's deadline by one that each transfer extends."""
        self._scope = scope
        self._reset_stall_timeout()

    def _reset_stall_timeout(self) -> None:
        if self._scope is not None:
            self._scope.restart(STALL_SECONDS)

    async def synchronise(self) -> None:
        """Discard any unread responses from an earlier session."""
        number = secrets.randbelow(2**31)
        # 0xFF makes the agent drop a partial command, and precedes its response to this one.
        await self._stream.send_all(
            b"\xff" + _encode_agent_command("guest-sync-delimited", {"id": number})
        )
        room_bytes = MAX_RESULT_BYTES
        for _ in range(MAX_STALE_LINES):
            line, length = await self._read_line(room_bytes, keep_bytes=MAX_SYNC_BYTES)
            room_bytes -= length
            with suppress(ValueError):
                if _parse_response(line.rpartition(b"\xff")[2]).get("return") == number:
                    return
        raise ValueError("no response to the guest agent handshake")

    async def request(
        self, command: str, arguments: JsonObject, max_bytes: int = MAX_RESPONSE_BYTES
    ) -> Any:
        """Send a command to the guest agent and return its result. Raises VmError if rejected."""
        await self.send_command(command, arguments)
        line, _ = await self._read_line(max_bytes)
        match _parse_response(line):
            case {"error": {"desc": str(reason)}}:
                # It reaches logs and terminals.
                shown = (one if one.isprintable() else " " for one in reason[:MAX_ERROR_CHARACTERS])
                raise VmError(f"the guest agent rejected {command}", why="".join(shown))
            case {"return": result}:
                return result
        raise ValueError("the guest agent's response has neither a result nor an error")

    async def send_command(self, command: str, arguments: JsonObject) -> None:
        message = memoryview(_encode_agent_command(command, arguments))
        for offset in range(0, len(message), CHUNK_BYTES):
            await self._stream.send_all(message[offset : offset + CHUNK_BYTES])
            self._reset_stall_timeout()

    async def _read_line(self, max_bytes: int, keep_bytes: int = 0) -> tuple[bytes, int]:
        """Return the next line, or only its last *keep_bytes*, and its full length."""
        line, length = bytearray(), 0
        while True:
            piece, newline, self._rest = self._rest.partition(b"\n")
            line += piece
            length += len(piece)
            if length > max_bytes:
                raise ValueError("the guest agent's response is too long")
            if keep_bytes:
                del line[:-keep_bytes]
            if newline:
                return bytes(line), length
            self._rest = bytes(await self._stream.receive_some(CHUNK_BYTES))
            if not self._rest:
                raise trio.BrokenResourceError("the guest agent port was closed")
            self._reset_stall_timeout()


def _is_frozen(refusal: VmError) -> bool:
    """Return whether the agent rejected a command because the file systems are frozen."""
    return "frozen state" in refusal.why


def _is_routable(text: str) -> bool:
    """Return whether a guest's address is routable; the node must never connect to itself."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return False
    return not (
        address.is_loopback
        or address.is_unspecified
        or address.is_link_local
        or address.is_multicast
        or address.is_reserved
        or getattr(address, "ipv4_mapped", None)
    )


def _encode_agent_command(command: str, arguments: JsonObject) -> bytes:
    return json.dumps({"execute": command, "arguments": arguments}).encode() + b"\n"


def _parse_response(line: bytes) -> JsonObject:
    """Parse a response. Raises ValueError unless it is a JSON object of reasonable size."""
    if sum(map(line.count, (b",", b"[", b"{"))) > MAX_JSON_VALUES:
        raise ValueError("the guest agent's response has too many values")
    try:
        response = json.loads(line)
    except RecursionError:
        raise ValueError("the guest agent's JSON response is nested too deeply") from None
    if not isinstance(response, dict):
        raise ValueError("the guest agent's response is not a JSON object")
    return response


def _exec_result(status: ExecStatus) -> ExecResult:
    """Decode the status of a finished guest command. Raises ValueError for invalid base64."""
    output = base64.b64decode(status.stdout, validate=True)
    errors = base64.b64decode(status.stderr, validate=True)
    flagged = status.stdout_truncated or status.stderr_truncated
    return ExecResult(
        # Killed by a signal: use the shell's convention.
        128 + status.signal if status.exitcode is None else status.exitcode,
        output,
        errors,
        # The flags are unreliable: older agents send false even after truncating.
        flagged or max(len(output), len(errors)) >= MAX_OUTPUT_BYTES,
    )
