"""A guest's agent that does not always answer; real ones are asked in tests/orchestration."""

from __future__ import annotations

import base64
import contextlib
import json
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
from outcome import Outcome, acapture
from trio.testing import MockClock

from novacron.vm.errors import VmError, VmOutputError, VmUnresponsiveError
from novacron.vm.qemu import guest_agent
from novacron.vm.qemu.guest_agent import GuestAgent


class Agent:
    """Says nothing in the conversations whose numbers are in *silent*, and answers the commands in
    *lines* with those bytes."""

    def __init__(self, silent: set[int], lines: dict[str, bytes] | None = None) -> None:
        self._lines = lines or {}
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
                with contextlib.suppress(trio.BrokenResourceError):
                    await self._converse(trio.SocketStream(connection))

    async def _converse(self, stream: trio.SocketStream) -> None:
        async with stream:
            if self._conversations in self._silent:
                async for _ in stream:
                    pass
                return
            async for data in stream:
                for line in data.replace(b"\xff", b"").splitlines():
                    request = json.loads(line)
                    usual = _returns(_answer(request))
                    await stream.send_all(self._lines.get(request["execute"], usual) + b"\n")


def _returns(value: object) -> bytes:
    return json.dumps({"return": value}).encode()


def _answer(request: dict[str, object]) -> object:
    if request["execute"] == "guest-sync-delimited":
        return request["arguments"]["id"]
    if request["execute"] == "guest-exec":
        return {"pid": 7}
    return {"exited": True, "exitcode": 3, "out-data": base64.b64encode(b"done\n").decode()}


async def _run(
    path: Path, silent: set[int], within: float, *, is_installed: bool = False
) -> guest_agent.ExecResult:
    outcome: Outcome[guest_agent.ExecResult]
    async with trio.open_nursery() as nursery:
        await nursery.start(Agent(silent).serve, path)
        installed = AsyncMock(return_value=is_installed)
        outcome = await acapture(GuestAgent(path, "web").run, ["make"], None, within, installed)
        nursery.cancel_scope.cancel()
    return outcome.unwrap()


async def test_a_guest_that_is_busy_with_a_program_may_be_silent_for_a_while(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(guest_agent, "TIMEOUT_SECONDS", 0.5)
    ended = await _run(tmp_path / "agent", {2, 3}, within=60)
    assert (ended.exit_code, ended.stdout) == (3, b"done\n")


async def test_a_command_waits_for_a_silent_agent_only_if_the_guest_has_one(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    assert (await _run(tmp_path / "busy", {1, 2}, within=60, is_installed=True)).exit_code == 3
    minute = set(range(1, 13))
    assert (await _run(tmp_path / "slow", minute, within=600, is_installed=True)).exit_code == 3
    with pytest.raises(VmUnresponsiveError, match="not installed"):
        await _run(tmp_path / "absent", {1, 2}, within=60)
    with pytest.raises(VmUnresponsiveError, match="overloaded or hangs"):
        await _run(tmp_path / "hung", set(range(1000)), within=60, is_installed=True)


async def test_a_program_that_outlasts_its_time_is_told_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(guest_agent, "TIMEOUT_SECONDS", 0.1)
    with pytest.raises(VmUnresponsiveError, match=r"make .*not finish"):
        await _run(tmp_path / "agent", set(range(2, 1000)), within=1)


NICS = "guest-network-get-interfaces"


async def _ask(path: Path, command: str, line: bytes) -> object:
    """What the call that sends *command* makes of *line* as the answer."""
    agent = GuestAgent(path, "web")
    async with trio.open_nursery() as nursery:
        await nursery.start(Agent(set(), {command: line}).serve, path)
        if command == NICS:
            outcome = await acapture(agent.interfaces)
        elif command == "guest-sync-delimited":
            outcome = await acapture(agent.ping, 0.2)
        else:
            outcome = await acapture(agent.run, ["make"], None, 60)
        nursery.cancel_scope.cancel()
    return outcome.unwrap()


NO_ANSWERS = {
    "number": b"7",
    "null": b"null",
    "list": b'["error"]',
    "text": b"login:",
    "binary": b"\xfe\x00\x80",
    "empty object": b"{}",
    "error without reason": b'{"error": 7}',
    "reason is a number": b'{"error": {"desc": 7}}',
    "result is a number": _returns(7),
    "deep": b"[" * 90_000,
    "wide": _returns([{"name": "eth0"}] * guest_agent.MAX_JSON_VALUES),
}


@pytest.mark.parametrize("command", [NICS, "guest-exec", "guest-exec-status"])
@pytest.mark.parametrize("name", NO_ANSWERS)
async def test_an_answer_outside_the_protocol_counts_as_no_agent(
    tmp_path: Path, command: str, name: str
) -> None:
    with pytest.raises(VmUnresponsiveError, match="invalid response"):
        await _ask(tmp_path / "agent", command, NO_ANSWERS[name])


async def test_a_guest_that_answers_the_handshake_with_anything_else_has_no_agent(
    tmp_path: Path,
) -> None:
    lines = b"\n".join(line for name, line in NO_ANSWERS.items() if name != "wide")
    assert await _ask(tmp_path / "agent", "guest-sync-delimited", lines) is False


@pytest.mark.parametrize(
    ("command", "result"),
    [
        (NICS, [7]),
        (NICS, [{}]),
        (NICS, [{"name": "eth0", "ip-addresses": 7}]),
        (NICS, [{"name": "eth0", "ip-addresses": [{"ip-address": "\x1b[2J"}]}]),
        (NICS, [{"name": "eth0", "ip-addresses": [{"ip-address": "\ud800"}]}]),
        (NICS, [{"name": "eth0", "statistics": []}]),
        *(
            (NICS, [{"name": "eth0", "statistics": {"rx-bytes": count}}])
            for count in ("1", -1, 2**2000, float("nan"))
        ),
        ("guest-exec", {}),
        ("guest-exec", {"pid": "7"}),
        ("guest-exec-status", {}),
        ("guest-exec-status", {"exited": True, "exitcode": 2**70}),
        ("guest-exec-status", {"exited": True, "signal": "KILL"}),
        ("guest-exec-status", {"exited": True, "out-data": 7}),
        ("guest-exec-status", {"exited": True, "out-data": "a"}),
    ],
)
async def test_a_result_with_an_invalid_field_counts_as_no_agent(
    tmp_path: Path, command: str, result: object
) -> None:
    with pytest.raises(VmUnresponsiveError, match="invalid response"):
        await _ask(tmp_path / "agent", command, _returns(result))


async def test_interfaces_are_read_and_their_addresses_bounded(tmp_path: Path) -> None:
    def nic(name: str, *addresses: str) -> dict[str, object]:
        listed = [{"ip-address": one, "prefix": 24} for one in addresses]
        return {"name": name, "ip-addresses": listed, "statistics": {"rx-bytes": 5, "tx-bytes": 6}}

    many = [f"192.0.2.{number}" for number in range(200)]
    nics = [nic("lo", "::1"), nic("Ethernet 2", "fe80::1%12", "2001:db8::1"), nic("eth1", *many)]
    found = await _ask(tmp_path / "agent", NICS, _returns([*nics, {"name": "down"}]))
    assert [(one.name, one.addresses, one.received, one.sent) for one in found] == [
        ("Ethernet 2", ("2001:db8::1",), 5, 6),
        ("eth1", tuple(many[: guest_agent.MAX_ADDRESSES - 1]), 5, 6),
        ("down", (), 0, 0),
    ]


async def test_the_reason_of_a_refusal_is_short_and_printable(tmp_path: Path) -> None:
    line = json.dumps({"error": {"desc": "no\x1b\ud800way" + "!" * 9000}}).encode()
    with pytest.raises(VmError) as raised:
        await _ask(tmp_path / "agent", NICS, line)
    assert raised.value.why == "no  way".ljust(guest_agent.MAX_ERROR_CHARACTERS, "!")


async def test_addresses_that_would_mean_the_host_are_dropped(tmp_path: Path) -> None:
    claimed = ["127.0.0.2", "0.0.0.0", "::", "::ffff:127.0.0.1", "FE80::1", "cafe", "192.0.2.7"]
    nic = {"name": "eth0", "ip-addresses": [{"ip-address": one} for one in claimed]}
    [found] = await _ask(tmp_path / "agent", NICS, _returns([nic]))
    assert found.addresses == ("192.0.2.7",)


async def test_output_is_whole_or_the_command_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def result(length: int, **more: object) -> bytes:
        return _returns(
            {"exited": True, "out-data": base64.b64encode(bytes(length)).decode()} | more
        )

    ended = await _ask(tmp_path / "whole", "guest-exec-status", result(5_000_000))
    assert len(ended.stdout) == 5_000_000
    monkeypatch.setattr(guest_agent, "MAX_OUTPUT_BYTES", 9)
    lost = b'{"error": {"desc": "Invalid parameter pid"}}'
    for number, line in enumerate([result(9), result(1, **{"err-truncated": True}), lost]):
        with pytest.raises(VmOutputError):
            await _ask(tmp_path / str(number), "guest-exec-status", line)
