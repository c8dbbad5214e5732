"""Runs this host's copy of the loads."""

from __future__ import annotations

import contextlib
import re
import subprocess
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final

import trio

from novacron.orchestration.checks.selftest.loads import RATE_PATTERN
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmUnavailableError

PROGRAM = Path(__file__).parents[3] / "vm/novacron-loads"
RUN_SECONDS: Final = hang_timeout(120.0)
"""Enough to fill the area of the disk loads at a few MB/s."""
REAP_SECONDS: Final = 5.0
"""A killed process may wait for lost storage without end."""
REMEDY: Final = "run `novacron doctor` on that host"


class LoadError(VmUnavailableError):
    """A load has not run on this host, which says nothing about its guests."""


@contextlib.asynccontextmanager
async def _started(arguments: Sequence[str]) -> AsyncIterator[trio.Process]:
    try:
        process = await trio.lowlevel.open_process(
            [PROGRAM, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
    except OSError as exc:
        raise LoadError(
            "cannot measure the host",
            why=f"{PROGRAM}: {exc.strerror}",
            remedy="install NovaCron again; in a clone, run `make install`",
        ) from exc
    try:
        yield process
    finally:
        process.kill()
        with trio.move_on_after(REAP_SECONDS, shield=True):
            assert process.stdout is not None
            await process.stdout.aclose()
            await process.wait()


async def _read_line(process: trio.Process) -> str:
    """Return the only line that a command prints, which is its result or its error."""
    assert process.stdout is not None
    output = b""
    while not output.endswith(b"\n") and (more := await process.stdout.receive_some()):
        output += more
    return output.decode(errors="replace").strip().removeprefix(f"{PROGRAM.name}: ")


async def run(arguments: Sequence[str]) -> str:
    """Return the output of a command. Raises LoadError."""
    why = f"it has not ended within {RUN_SECONDS:g} s"
    async with _started(arguments) as process:
        with stalls.move_on_after(RUN_SECONDS):
            output = await _read_line(process)
            if not (status := await process.wait()):
                return output
            why = output or f"it ended with status {status}"
    raise LoadError(f"the load {arguments[0]} failed on the host", why=why, remedy=REMEDY)


async def rate(arguments: Sequence[str]) -> float:
    if not re.fullmatch(RATE_PATTERN, output := await run(arguments)):
        raise LoadError(f"the load {arguments[0]} printed no rate", why=output, remedy=REMEDY)
    return float(output)


@contextlib.asynccontextmanager
async def sink(address: str) -> AsyncIterator[int]:
    """Yield a free port of *address*, which discards what it receives. Raises LoadError."""
    async with _started(["sink", address, "0"]) as process:
        output = f"no response within {RUN_SECONDS:g} s"
        with stalls.move_on_after(RUN_SECONDS):
            output = await _read_line(process)
        if not output.isdecimal():
            raise LoadError("cannot receive on the host", why=output, remedy=REMEDY)
        yield int(output)
