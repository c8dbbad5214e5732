"""A guest's agent that does not always answer; real ones are asked in tests/orchestration."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest
import trio
from outcome import Outcome, acapture
from trio.testing import MockClock

from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.qemu import guest_agent
from novacron.vm.qemu.guest_agent import GuestAgent


class Agent:
    """Says nothing in the conversations whose numbers are in *silent*."""

    def __init__(self, silent: set[int]) -> None:
        self._silent = silent
        self._conversations = 0

    async def serve(self, path: Path, task_status: trio.TaskStatus[None]) -> None:
        listening = trio.socket.socket(trio.socket.AF_UNIX)
        with listening:
            await listening.bind(str(path))
            listening.listen()
            task_status.started()
            while True:
                connection, _ = await listening.accept()
                self._conversations += 1
                await self._converse(trio.SocketStream(connection))

    async def _converse(self, stream: trio.SocketStream) -> None:
        async with stream:
            if self._conversations in self._silent:
                async for _ in stream:
                    pass
                return
            async for data in stream:
                for line in data.replace(b"\xff", b"").splitlines():
                    await stream.send_all(
                        json.dumps({"return": _answer(json.loads(line))}).encode() + b"\n"
                    )


def _answer(request: dict[str, object]) -> object:
    if request["execute"] == "guest-sync-delimited":
        return request["arguments"]["id"]
    if request["execute"] == "guest-exec":
        return {"pid": 7}
    return {"exited": True, "exitcode": 3, "out-data": base64.b64encode(b"done\n").decode()}


async def _run(path: Path, silent: set[int], within: float) -> guest_agent.Ended:
    outcome: Outcome[guest_agent.Ended]
    async with trio.open_nursery() as nursery:
        await nursery.start(Agent(silent).serve, path)
        outcome = await acapture(GuestAgent(path, "web").run, ["make"], None, within)
        nursery.cancel_scope.cancel()
    return outcome.unwrap()


async def test_a_guest_that_is_busy_with_a_program_may_be_silent_for_a_while(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(GuestAgent.call, "__defaults__", (0.5,))
    ended = await _run(tmp_path / "agent", {2, 3}, within=60)
    assert (ended.exit_code, ended.stdout) == (3, b"done\n")


async def test_a_program_that_outlasts_its_time_is_told_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(GuestAgent.call, "__defaults__", (0.1,))
    with pytest.raises(VmUnresponsiveError, match="make has not ended in web"):
        await _run(tmp_path / "agent", set(range(2, 1000)), within=1)
