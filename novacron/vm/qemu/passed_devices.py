"""Gives QEMU block devices, which it may not open itself, as descriptors.

Each device that the options of a block node name is opened, and the name of its descriptor takes
the place of its path. A device is read-only if its node or the top node says so. All others are
writable even below an overlay, so that a merge can write to them.
"""

from __future__ import annotations

import json
import os
import secrets
import stat
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Final

import trio

from novacron.system.system_calls import memfd_create
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu.command_line import Option, encode_compact_json, encode_qemu_key_values
from novacron.vm.storage.block_nodes import DEVICE_DRIVER, FDSET_PREFIX

FIRST_ADDED_SET: Final = 2**30
"""Sets from here on get random ids. QEMU would reuse that of a set which was closed too early, and
the node that was meant for it would open another volume."""


async def pass_to_running(execute: Callable[..., Awaitable[Any]], node: dict[str, Any]) -> None:
    """If QEMU does not open *node* after all, call ``block_nodes.close_unused_files``."""
    for device, writable in _devices(node):
        path, fdset = device["filename"], FIRST_ADDED_SET + secrets.randbelow(FIRST_ADDED_SET)
        descriptor = await trio.to_thread.run_sync(_open, path, writable)
        try:
            await execute("add-fd", {"fdset-id": fdset, "opaque": path}, descriptor=descriptor)
        finally:
            os.close(descriptor)
        device |= _options(fdset, writable)


class InheritedDevices:
    """The devices that a QEMU inherits, after all its other descriptors."""

    def __init__(self) -> None:
        self.descriptors: list[int] = []

    async def open(self, options: Sequence[Option], first_number: int) -> list[Option]:
        """Open the devices that QEMU's *options* name; return options that name the descriptors."""
        changed: list[Option] = []
        for name, value in options:
            if name == "blockdev" and value and DEVICE_DRIVER in value:
                for device, writable in _devices(node := json.loads(value)):
                    path, number = device["filename"], first_number + len(self.descriptors)
                    self.descriptors.append(await trio.to_thread.run_sync(_open, path, writable))
                    added = {"fd": number, "set": number, "opaque": path}
                    changed.append(("add-fd", encode_qemu_key_values(added)))
                    device |= _options(number, writable)
                value = encode_compact_json(node)
            changed.append((name, value))
        return changed

    def serve_from_memory(
        self, options: Sequence[Option], node_name: str, content: bytes, first_number: int
    ) -> list[Option]:
        """Return *options* in which the raw node *node_name* has *content*, and no file on a disk."""
        with open(memfd_create(node_name), "wb") as memory:
            memory.write(content)
            memory.flush()
            number = first_number + len(self.descriptors)
            self.descriptors.append(os.open(f"/proc/self/fd/{memory.fileno()}", os.O_RDONLY))
        changed: list[Option] = []
        for name, value in options:
            node = json.loads(value) if name == "blockdev" and value else {}
            if node.get("node-name") == node_name:
                # Under the path of the file that it stands in for, like every passed file.
                added = {"fd": number, "set": number, "opaque": node["file"]["filename"]}
                changed.append(("add-fd", encode_qemu_key_values(added)))
                cached = {"locking": "off", "cache": {"direct": False}}
                node["file"] = {"driver": "file", **_options(number, writable=False), **cached}
                value = encode_compact_json(node)
            changed.append((name, value))
        return changed

    def close(self) -> None:
        while self.descriptors:
            os.close(self.descriptors.pop())


def _devices(top: dict[str, Any]) -> Iterator[tuple[dict[str, Any], bool]]:
    """Yield the options of each device in and below *top*, and whether it is writable."""
    pending = [top]
    while pending:
        node = pending.pop()
        if node.get("driver") == DEVICE_DRIVER:
            yield node, not (top.get("read-only") or node.get("read-only"))
        pending += [node[key] for key in ("backing", "file") if isinstance(node.get(key), dict)]


def _options(fdset: int, writable: bool) -> dict[str, Any]:
    # QEMU takes only a descriptor with the very mode that it wants, so no node may inherit one.
    mode = {"read-only": not writable, "auto-read-only": False, "cache": {"direct": True}}
    return {"filename": f"{FDSET_PREFIX}{fdset}", **mode}


def _open(path: str, writable: bool) -> int:
    """Open a device past the page cache, which would miss what other hosts write. Blocks."""
    try:
        descriptor = os.open(path, (os.O_RDWR if writable else os.O_RDONLY) | os.O_DIRECT)
    except OSError as exc:
        raise _open_error(path, str(exc.strerror)) from exc
    if not stat.S_ISBLK(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise _open_error(path, "it is not a block device")
    return descriptor


def _open_error(path: str, why: str) -> VmUnavailableError:
    return VmUnavailableError(f"cannot open {path}", why=why, remedy="run `novacron doctor`")
