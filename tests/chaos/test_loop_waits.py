"""What has a loop wait is seen, whatever it waits for; work and idleness are not taken for it."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.chaos.loop_waits import LoopWaits
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

LOOP = """
import os, select, socket, subprocess, sys, threading, time
from pathlib import Path
import trio
from tests.chaos.loop_waits import Marks

near, far = socket.socketpair()
listener = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(listener.getsockname())

async def step():
    {step}

async def main():
    print(flush=True)
    while not select.select([sys.stdin], [], [], 0)[0]:
        await trio.sleep(0.001)
        await step()

trio.run(main, instruments=[Marks(Path(sys.argv[1]))])
"""


def watched(path: Path, step: str, until: Callable[[LoopWaits], bool]) -> set[tuple[str, str]]:
    """What is seen of a loop with that step, over and over, until *until* holds."""
    with (
        LoopWaits(path) as waits,
        subprocess.Popen(
            [sys.executable, "-c", LOOP.format(step=step), str(path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as loop,
    ):
        assert loop.stdout is not None
        loop.stdout.readline()
        waits.watch(loop.pid)
        try:
            wait_until(lambda: until(waits))
        finally:
            loop.kill()
    return waits.found


@pytest.mark.parametrize(
    "step",
    [
        "near.recv(1)",
        "client.recv(1)",
        "near.settimeout(9); near.recv(1)",
        "listener.accept(); listener.accept()",
        "client.sendall(bytes(1 << 28))",
        "near.sendall(bytes(1 << 28))",
        "time.sleep(0.05)",
        "subprocess.run(['sleep', '0.05'])",
    ],
)
def test_a_step_that_waits_is_seen_with_its_task(tmp_path: Path, step: str) -> None:
    found = watched(tmp_path / "marks", step, lambda waits: bool(waits.found))
    assert all("main" in task for task, _ in found)


@pytest.mark.parametrize("step", ["sum(range(300_000))", "await trio.sleep(0.01)"])
def test_neither_work_nor_idleness_is_waiting(tmp_path: Path, step: str) -> None:
    looks = 0

    def often(waits: LoopWaits) -> bool:
        nonlocal looks
        looks += 1
        return looks > 100

    assert watched(tmp_path / "marks", step, often) == set()
