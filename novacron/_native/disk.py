"""Moves disk data without Python; see ``native/include/nc_disk.h``.

Calls block without the GIL. They raise OSError if the disk fails, and otherwise NativeError.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from novacron._native.ffi import ERROR_CLASSES, Pointer, native
from novacron.errors import NativeError


def available() -> bool:
    """Return whether this host has the C extension and libcrypto."""
    try:
        _call(native().lib.nc_crypto_load, native().ffi.NULL)
    except NativeError:
        return False
    return True


def _call(function: Callable[..., int], *arguments: Any) -> None:
    loaded = native()
    error = loaded.ffi.new("struct nc_err *")
    if code := function(*arguments, error):
        name = loaded.text(loaded.lib.nc_err_name(code))
        if name == "SYSTEM":
            raise OSError(error.os_errno, os.strerror(error.os_errno))
        raise ERROR_CLASSES[name]("cannot transfer disk data", why=loaded.text(error.reason))


def _result(ctype: str, function: Callable[..., int], *arguments: Any) -> Pointer:
    place = native().ffi.new(f"{ctype} *")
    _call(function, *arguments, place)
    return place[0]


def receive_file(wire: int, file: int, offset: int, length: int, timeout_seconds: float) -> None:
    """Write *length* bytes from socket *wire* into a hole of *file*, skipping blocks of zeros."""
    timeout_ms = int(timeout_seconds * 1000)
    _call(native().lib.nc_disk_receive_file, wire, file, offset, length, timeout_ms)


def hash_file(file: int, ranges: Iterable[tuple[int, int, bool]]) -> str:
    """Return the SHA-256 of *ranges* of *file*: offset, length, and whether it is a hole."""
    ffi, lib = native().ffi, native().lib
    running = _result("struct nc_sha256 *", lib.nc_sha256_open)
    try:
        for offset, length, hole in ranges:
            _call(lib.nc_disk_hash_file, running, -1 if hole else file, offset, length)
        digest = ffi.new("uint8_t[]", lib.NC_CRYPTO_HASH_BYTES)
        _call(lib.nc_sha256_finish, running, digest)
    finally:
        lib.nc_sha256_close(running)
    return bytes(digest).hex()


@contextlib.contextmanager
def _open_replica(wire: int, timeout_seconds: float) -> Iterator[Pointer]:
    lib = native().lib
    replica = _result("struct nc_replica *", lib.nc_replica_open, wire, int(timeout_seconds * 1000))
    try:
        yield replica
    finally:
        lib.nc_replica_close(replica)


def send_replica(
    wire: int, nbd: int, disk: int, ranges: Sequence[tuple[int, int, int]], timeout_seconds: float
) -> int:
    """Send *ranges* (offset, length, action) of a disk in a round; return the bytes of data."""
    array = native().ffi.new("struct nc_replica_range[]", list(ranges))
    with _open_replica(wire, timeout_seconds) as replica:
        send = native().lib.nc_replica_send
        return int(_result("uint64_t", send, replica, nbd, disk, array, len(ranges)))


def receive_replica(
    wire: int, nbds: Sequence[int], pause_bytes: int, timeout_seconds: float
) -> int | None:
    """Apply a round's frames; return the last disk after *pause_bytes*, or None at the end."""
    with _open_replica(wire, timeout_seconds) as replica:
        receive = native().lib.nc_replica_receive
        disk = int(_result("int", receive, replica, list(nbds), len(nbds), pause_bytes))
    return None if disk < 0 else disk
