"""The guest agent: what a guest says and does through QEMU's own program inside of it.

The guest controls the agent's port and can write anything to it. Every answer is validated here, and an
invalid one counts as no agent.
"""

from __future__ import annotations

import base64
import json
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated, Any, TypeVar

import trio
from pydantic import BaseModel, ConfigDict, Field, TypeAdapter

from novacron.component import JsonObject
from novacron.record import Record
from novacron.unix_sockets import connect
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError

DEADLINE = 5.0
LONGEST_LINE = 64 * 1024 * 1024
"""Bytes of one answer; the agent keeps at most 16 MiB of a command's output, in base64."""
OUTPUT_LIMIT = 4 * 1024 * 1024
"""Bytes of each of a command's two outputs that are handed on."""
MAX_JSON_VALUES = 100_000
"""In one answer. Millions would stall the node's event loop, and take gigabytes to parse."""
MAX_ADDRESSES = 64
"""Reported for one guest: they are sent to every node with the list of VMs."""
MAX_ERROR_CHARACTERS = 500

T = TypeVar("T")
_Counter = Annotated[int, Field(ge=0, lt=2**64)]
_Number = Annotated[int, Field(ge=-(2**32), le=2**32)]


class _Answer(BaseModel):
    model_config = ConfigDict(strict=True)


class _Address(_Answer):
    # Windows appends the scope to a link-local address.
    text: str = Field(alias="ip-address", pattern=r"^[0-9A-Fa-f:.]{2,45}(%[0-9A-Za-z._-]{1,32})?$")


class _Statistics(_Answer):
    rx_bytes: _Counter = Field(default=0, alias="rx-bytes")
    tx_bytes: _Counter = Field(default=0, alias="tx-bytes")


class _Nic(_Answer):
    name: str = Field(max_length=256)
    addresses: list[_Address] = Field(default_factory=list, alias="ip-addresses")
    statistics: _Statistics = Field(default_factory=_Statistics)


class _ExecStarted(_Answer):
    pid: _Number


class _ExecStatus(_Answer):
    exited: bool
    exitcode: _Number | None = None
    signal: _Number = 0
    stdout: str = Field(default="", alias="out-data")
    stderr: str = Field(default="", alias="err-data")
    stdout_truncated: bool = Field(default=False, alias="out-truncated")
    stderr_truncated: bool = Field(default=False, alias="err-truncated")


_NICS = TypeAdapter(list[_Nic])


class Interface(Record):
    """A network interface as the guest sees it."""

    name: str
    addresses: tuple[str, ...]
    received: int
    sent: int
    """Bytes since the guest started."""


class Ended(Record):
    """How a program in the guest ended, and what it said."""

    exit_code: int
    stdout: bytes
    stderr: bytes
    truncated: bool
    """Whether it said more than is kept."""


class GuestAgent:
    """The agent behind the socket *path*. One conversation at a time: that is all QEMU's port has."""

    def __init__(self, path: Path, name: str) -> None:
        self._path = path
        self._name = name
        self._turn = trio.Lock()

    async def answers(self, within: float = DEADLINE) -> bool:
        """Whether there is an agent that answers."""
        try:
            async with self._conversation(within):
                return True
        except VmUnresponsiveError:
            return False

    async def call(self, command: str, within: float = DEADLINE, **arguments: Any) -> Any:
        """Send one command to the agent and return its result, which the caller must validate.

        Raises:
          VmUnresponsiveError: there is none, or it does not answer in time.
          VmError: it refused.
        """
        async with self._conversation(within) as conversation:
            return await conversation.ask(command, arguments)

    async def shut_down(self) -> None:
        """Ask the guest to power off. The agent does not answer that when it works."""
        async with self._conversation(DEADLINE) as conversation:
            await conversation.tell("guest-shutdown", {"mode": "powerdown"})

    async def run(self, command: Sequence[str], data: bytes | None, within: float) -> Ended:
        """Run a program in the guest and wait for its end.

        Raises:
          VmUnresponsiveError: no agent, or the program takes longer; it is left running.
          VmConflictError: the guest has no such program.
        """
        arguments: JsonObject = {
            "path": command[0],
            "arg": list(command[1:]),
            "capture-output": True,
        }
        if data is not None:
            arguments["input-data"] = base64.b64encode(data).decode()
        try:
            answer = await self.call("guest-exec", **arguments)
        except VmUnresponsiveError:
            raise
        except VmError as exc:
            raise VmConflictError(
                f"cannot run {command[0]} in {self._name}",
                why=exc.why,
                remedy="name a program that the guest has, by its path if need be",
            ) from exc
        started = self._validated(_ExecStarted.model_validate, answer)
        pause = 0.01
        with trio.move_on_after(within):
            while True:
                try:
                    # Each in a conversation of its own: others get their turn in between.
                    answer = await self.call("guest-exec-status", pid=started.pid)
                except VmUnresponsiveError as exc:
                    if not isinstance(exc.__cause__, trio.TooSlowError):
                        raise
                    # Busy with the program, maybe; its machine is there.
                else:
                    status = self._validated(_ExecStatus.model_validate, answer)
                    if status.exited:
                        return self._validated(_result, status)
                await trio.sleep(pause)
                pause = min(0.5, pause * 1.5)
        raise VmUnresponsiveError(
            f"{command[0]} has not ended in {self._name}",
            why=f"it had {within:g} s, and still runs there",
            remedy="give it longer with --timeout, or run it in the background",
        )

    async def interfaces(self) -> list[Interface]:
        """The guest's network interfaces, without its loopback."""
        answer = await self.call("guest-network-get-interfaces")
        found = []
        room = MAX_ADDRESSES
        for nic in self._validated(_NICS.validate_python, answer):
            addresses = [address.text for address in nic.addresses]
            if "127.0.0.1" in addresses or nic.name == "lo":
                continue
            # Those of the link alone reach nobody beyond it.
            routed = [text for text in addresses if not text.startswith(("fe80:", "169.254."))][
                :room
            ]
            room -= len(routed)
            counted = nic.statistics
            found.append(Interface(nic.name, tuple(routed), counted.rx_bytes, counted.tx_bytes))
        return found

    def _validated(self, read: Callable[[Any], T], answer: object) -> T:
        try:
            return read(answer)
        except ValueError as exc:
            raise self._invalid_answer() from exc

    def _invalid_answer(self) -> VmUnresponsiveError:
        return VmUnresponsiveError(
            f"the guest agent of {self._name} sent an invalid answer",
            why="the program on the agent's port does not follow the protocol of qemu-guest-agent",
            remedy="restart qemu-guest-agent in the guest",
        )

    @asynccontextmanager
    async def _conversation(self, within: float) -> AsyncIterator[_Conversation]:
        stream: trio.SocketStream | None = None
        try:
            with trio.fail_after(within):
                async with self._turn:
                    stream = await connect(self._path)
                    conversation = _Conversation(stream)
                    await conversation.synchronise()
                    yield conversation
        except ValueError as exc:
            raise self._invalid_answer() from exc
        except (trio.TooSlowError, trio.BrokenResourceError, OSError) as exc:
            raise VmUnresponsiveError(
                f"the guest agent of {self._name} does not answer",
                why="the guest has none, or is not up yet",
                remedy="install qemu-guest-agent in the guest, or wait",
            ) from exc
        finally:
            if stream is not None:
                stream.socket.close()


class _Conversation:
    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._rest = b""

    async def synchronise(self) -> None:
        """Leave behind what an earlier conversation did not read to its end."""
        number = secrets.randbelow(2**31)
        # 0xFF makes the agent drop half a command, and precedes its answer to this one.
        await self._stream.send_all(b"\xff" + _message("guest-sync-delimited", {"id": number}))
        while True:
            line = (await self._line()).rpartition(b"\xff")[2]
            try:
                if _parse(line).get("return") == number:
                    return
            except ValueError:
                continue

    async def ask(self, command: str, arguments: JsonObject) -> Any:
        await self._stream.send_all(_message(command, arguments))
        match _parse(await self._line()):
            case {"error": {"desc": str(reason)}}:
                # It reaches logs and terminals.
                shown = (one if one.isprintable() else " " for one in reason[:MAX_ERROR_CHARACTERS])
                raise VmError(f"the guest refused {command}", why="".join(shown))
            case {"return": result}:
                return result
        raise ValueError("the answer has neither a result nor an error")

    async def tell(self, command: str, arguments: JsonObject) -> None:
        await self._stream.send_all(_message(command, arguments))

    async def _line(self) -> bytes:
        # A flood of short lines is served from the buffer, and must not keep other tasks waiting.
        await trio.lowlevel.checkpoint()
        pieces = [self._rest]
        length = len(self._rest)
        while b"\n" not in pieces[-1]:
            piece = bytes(await self._stream.receive_some(65536))
            if not piece:
                raise trio.BrokenResourceError("the port was closed")
            pieces.append(piece)
            length += len(piece)
            if length > LONGEST_LINE:
                raise ValueError("the answer is too long")
        line, _, self._rest = b"".join(pieces).partition(b"\n")
        return line


def _message(command: str, arguments: JsonObject) -> bytes:
    return json.dumps({"execute": command, "arguments": arguments}).encode() + b"\n"


def _parse(line: bytes) -> JsonObject:
    """Raises ValueError: the line is no JSON object of a reasonable size."""
    if sum(map(line.count, (b",", b"[", b"{"))) > MAX_JSON_VALUES:
        raise ValueError("the answer has too many values")
    try:
        answer = json.loads(line)
    except RecursionError:
        raise ValueError("the answer is nested too deeply") from None
    if not isinstance(answer, dict):
        raise ValueError("the answer is no JSON object")
    return answer


def _result(status: _ExecStatus) -> Ended:
    """Raises ValueError: the output is not base64."""
    output, errors = base64.b64decode(status.stdout), base64.b64decode(status.stderr)
    cut = status.stdout_truncated or status.stderr_truncated
    return Ended(
        # A program that a signal ended: as shells say it.
        128 + status.signal if status.exitcode is None else status.exitcode,
        output[:OUTPUT_LIMIT],
        errors[:OUTPUT_LIMIT],
        cut or max(len(output), len(errors)) > OUTPUT_LIMIT,
    )
