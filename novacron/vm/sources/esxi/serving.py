"""The handle for the process in ``server.py``, which serves disks from their flat files."""

from __future__ import annotations

import contextlib
import json
import re
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import trio

import novacron
from novacron.pacing import stalls
from novacron.units import KIB, MIB
from novacron.vm.errors import VmError
from novacron.vm.sources.esxi.files import Locator, read_holes
from novacron.vm.sources.login_errors import last_words
from novacron.vm.sources.model import SourceDisk, printable
from novacron.vm.sources.programs import Program, ended_by, running
from novacron.vm.sources.shell import COMMAND_SECONDS, Shell, command

MAX_MAP_LINES: Final = 500_000
"""A longer map is cut off, and so counts as that of a disk without holes."""
_MAP_COLUMNS: Final = 64
_LOCKED: Final = re.compile("Failed to lock the file|Device or resource busy")
_WHAT: Final = "cannot read the disks at the source"
_MAIN: Final = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); "
    "from novacron.vm.sources.esxi.server import main; main()"
)


async def probe(shell: Shell, disks: Sequence[SourceDisk]) -> None:
    """Read from each disk by SFTP; of a running VM's, ESXi shows only the size and the descriptor."""
    async with _server(shell) as server:
        await _order(shell, server, [_describe(disk) for disk in disks])


@contextlib.asynccontextmanager
async def serve(shell: Shell, sockets: Mapping[Path, SourceDisk]) -> AsyncIterator[None]:
    """See ``Driver.serve``."""
    try:
        async with _server(shell) as server:
            # vmkfstools locks a disk, so it must have ended before SFTP opens that.
            orders = [
                _describe(disk, str(socket.absolute()), await _holes(shell, disk) or ())
                for socket, disk in sockets.items()
            ]
            await _order(shell, server, orders)

            async def ended() -> VmError:
                return await _failure(shell, server, await server.receive())

            async with ended_by(shell.wait_until_broken, ended):
                yield
    finally:
        for socket in sockets:
            with contextlib.suppress(OSError):
                socket.unlink()


async def with_data_measured(shell: Shell, disk: SourceDisk, *, is_running: bool) -> SourceDisk:
    """Return *disk* with the size of its data, of which the space of a thick disk says nothing.

    That size is unknown while the disk is locked, as by its VM or a trial, since vmkfstools opens it.
    """
    if disk.allocated_bytes != disk.size_bytes:
        return disk
    if is_running or (borders := await _holes(shell, disk)) is None:
        return disk.model_copy(update={"allocated_bytes": None})
    hole_bytes = sum(borders[1::2]) - sum(borders[::2])
    return disk.model_copy(update={"allocated_bytes": disk.size_bytes - hole_bytes})


def _server(shell: Shell) -> contextlib.AbstractAsyncContextManager[Program]:
    python = [sys.executable, "-I", "-S", "-c", _MAIN, str(Path(novacron.__file__).parents[1])]
    return running([*python, *shell.subsystem_command("sftp")])


def _describe(disk: SourceDisk, socket: str = "", holes: Sequence[int] = ()) -> object:
    locator = Locator.of(disk)
    return {
        "label": printable(disk.label, 40),
        "descriptor": locator.descriptor,
        "flat": locator.flat,
        "size": disk.size_bytes,
        "socket": socket,
        "holes": holes,
    }


async def _holes(shell: Shell, disk: SourceDisk) -> list[int] | None:
    """Return what :func:`read_holes` does, or None if the disk is locked."""
    mapping = command("vmkfstools", "-t0", Locator.of(disk).descriptor)
    result = await shell.run(
        f"{mapping} | sed -n 1,{MAX_MAP_LINES}p | cut -c 1-{_MAP_COLUMNS}",
        what=_WHAT,
        seconds=5 * COMMAND_SECONDS,
        limit_bytes=MAX_MAP_LINES * _MAP_COLUMNS + MIB,
    )
    holes = await trio.to_thread.run_sync(read_holes, result.text, disk.size_bytes)
    return None if not holes and _LOCKED.search(result.errors + result.text) else holes


async def _order(shell: Shell, server: Program, orders: Sequence[object]) -> None:
    with shell.deadline(_WHAT, 2 * COMMAND_SECONDS):
        await server.send(json.dumps(orders).encode() + b"\n")
        said = await server.receive()
    if said != b"\n":
        raise await _failure(shell, server, said)


async def _failure(shell: Shell, server: Program, said: bytes) -> VmError:
    errors = b""
    with stalls.move_on_after(1.0):
        errors = await server.errors(4 * KIB)
    causes = (last_words(text.decode(errors="replace")) for text in (said, errors))
    why = "; ".join(filter(None, causes)) or "this node's server for the disks has exited"
    remedy = "check that SFTP works there, and that no VM or backup has the disk open"
    return await shell.broken_or(shell.failure(_WHAT, why, remedy))
