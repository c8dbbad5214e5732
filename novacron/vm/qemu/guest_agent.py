"""The guest agent: what a guest says and does through QEMU's own program inside of it."""

from __future__ import annotations

import base64
import json
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from novacron.component import JsonObject
from novacron.record import Record
from novacron.unix_sockets import connect
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError

DEADLINE = 5.0
LONGEST_LINE = 64 * 1024 * 1024
"""Bytes of one answer; the agent keeps at most 16 MiB of a command's output, in base64."""
OUTPUT_LIMIT = 4 * 1024 * 1024
"""Bytes of each of a command's two outputs that are handed on."""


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
        """Send one command to the agent and return its result.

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
            started = await self.call("guest-exec", **arguments)
        except VmUnresponsiveError:
            raise
        except VmError as exc:
            raise VmConflictError(
                f"cannot run {command[0]} in {self._name}",
                why=exc.why,
                remedy="name a program that the guest has, by its path if need be",
            ) from exc
        pause = 0.01
        with trio.move_on_after(within):
            while True:
                try:
                    # Each in a conversation of its own: others get their turn in between.
                    status = await self.call("guest-exec-status", pid=started["pid"])
                except VmUnresponsiveError as exc:
                    if not isinstance(exc.__cause__, trio.TooSlowError):
                        raise
                    # Busy with the program, maybe; its machine is there.
                else:
                    if status["exited"]:
                        return _result(status)
                await trio.sleep(pause)
                pause = min(0.5, pause * 1.5)
        raise VmUnresponsiveError(
            f"{command[0]} has not ended in {self._name}",
            why=f"it had {within:g} s, and still runs there",
            remedy="give it longer with --timeout, or run it in the background",
        )

    async def interfaces(self) -> list[Interface]:
        """The guest's network interfaces, without its loopback."""
        found = []
        for one in await self.call("guest-network-get-interfaces"):
            addresses = [str(each["ip-address"]) for each in one.get("ip-addresses", ())]
            if "127.0.0.1" in addresses or one["name"] == "lo":
                continue
            counted = one.get("statistics", {})
            found.append(
                Interface(
                    one["name"],
                    # Those of the link alone reach nobody beyond it.
                    tuple(text for text in addresses if not text.startswith(("fe80:", "169.254."))),
                    counted.get("rx-bytes", 0),
                    counted.get("tx-bytes", 0),
                )
            )
        return found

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
        except (trio.TooSlowError, trio.BrokenResourceError, OSError, ValueError) as exc:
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
                if json.loads(line).get("return") == number:
                    return
            except ValueError:
                continue

    async def ask(self, command: str, arguments: JsonObject) -> Any:
        await self._stream.send_all(_message(command, arguments))
        answer = json.loads(await self._line())
        if "error" in answer:
            raise VmError(f"the guest refused {command}", why=answer["error"].get("desc", ""))
        return answer.get("return")

    async def tell(self, command: str, arguments: JsonObject) -> None:
        await self._stream.send_all(_message(command, arguments))

    async def _line(self) -> bytes:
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


def _result(status: JsonObject) -> Ended:
    output, errors = (base64.b64decode(status.get(name, "")) for name in ("out-data", "err-data"))
    cut = status.get("out-truncated") or status.get("err-truncated")
    return Ended(
        # A program that a signal ended: as shells say it.
        status.get("exitcode", 128 + status.get("signal", 0)),
        output[:OUTPUT_LIMIT],
        errors[:OUTPUT_LIMIT],
        bool(cut) or max(len(output), len(errors)) > OUTPUT_LIMIT,
    )
