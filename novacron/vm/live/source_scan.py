"""Asks an import's link which parts of a disk hold data, if the source cannot tell without reading.

The link listens beside the disk's NBD socket, and only for a disk that it scans. The answers do not
pass through QEMU's connection, where they would hold up the requests of the guest.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from novacron.files.stored import Stored
from novacron.system.unix_sockets import connect
from novacron.units import MIB
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.disk_ranges import Range

OFFSET_BYTES: Final = 8
"""A request is an offset in the disk. The response is a :class:`Window` as JSON, up to the close."""
MAX_RESPONSE_BYTES: Final = MIB


class Window(Stored):
    """A part of a disk, which reads as zeros outside *data*."""

    start: int
    end: int
    data: tuple[Range, ...]
    problem: str = ""
    """Why the source could not scan it, so that all of it counts as data."""


def socket_beside(export: Path) -> Path:
    return export.with_name(f"{export.name}-scan")


async def window_at(export: Path, offset: int) -> Window | None:
    """Wait for the window that includes *offset*; None if the disk is not scanned. Raises VmError."""
    response = b""
    try:
        async with await connect(socket_beside(export)) as stream:
            await stream.send_all(offset.to_bytes(OFFSET_BYTES))
            while len(response) < MAX_RESPONSE_BYTES and (piece := await stream.receive_some()):
                response += piece
        if (window := Window.model_validate_json(response)).start <= offset < window.end:
            return window
    except FileNotFoundError:
        return None
    except (OSError, trio.BrokenResourceError, ValueError):
        pass
    raise VmUnavailableError(
        "cannot find the disk's data", why="the link to the source ended during a scan for zeros"
    )
