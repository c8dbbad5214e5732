"""Reading, writing and locking the files that the node and the command line both change.

All functions block. Disk errors are raised as StorageFailedError, with a remedy.
"""

from __future__ import annotations

import base64
import contextlib
import fcntl
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

from novacron.data_directory import DataDirectory
from novacron.durable import make_directory, write_durably
from novacron.files import documents
from novacron.pacing import clock
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.security.errors import LockedError, storage_failure

R = TypeVar("R", bound=Record)

_CONVERTERS: dict[str, Callable[[Any], Any]] = {
    "str": str,
    "int": int,
    "bool": bool,
    "float": float,
    "bytes": lambda text: base64.b64decode(text, validate=True),
    "tuple[str, ...]": lambda items: tuple(map(str, items)),
}
"""Converters from JSON values to record fields, by field annotation."""

_LOCK_TIMEOUT_SECONDS = hang_timeout(5.0)
"""A lock holder writes one small file; taking longer means that its disk hangs."""


@contextlib.contextmanager
def file_lock(path: Path, *, timeout_seconds: float = _LOCK_TIMEOUT_SECONDS) -> Iterator[None]:
    """Hold an exclusive ``flock`` on *path*. Blocks, so call it in a worker thread.

    The lock file is never deleted, or two processes could lock different files of the same name.
    Raises LockedError on a timeout, and StorageFailedError if it cannot be created.
    """
    with disk_errors("lock", path):
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        deadline = clock.monotonic() + timeout_seconds
        while True:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if clock.monotonic() >= deadline:
                    raise LockedError(
                        f"cannot lock {path}",
                        why=f"timed out after {timeout_seconds:g} s: another process holds the lock",
                        remedy="find the process with `fuser` on that file, and kill it if it hangs",
                    ) from None
                # Polled, since a blocking flock has no deadline and cannot be interrupted.
                time.sleep(0.01)
        yield
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def disk_errors(verb: str, path: Path) -> Iterator[None]:
    """Turn an OSError into StorageFailedError: "cannot *verb* *path*"."""
    try:
        yield
    except OSError as exc:
        raise storage_failure(verb, path, exc) from exc


def read_file(path: Path) -> bytes | None:
    """Read a file, or return None if it does not exist."""
    with disk_errors("read", path), contextlib.suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def write_file(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace *path* durably. After a failure the old content is still there."""
    with disk_errors("write", path):
        write_durably(path, data, mode=mode)


def read_document(path: Path, *versions: int) -> dict[str, Any] | None:
    """Read a checksummed JSON file, or return None if it does not exist.

    Raises ValueError if it is corrupt, or its version is not in *versions* (if given).
    """
    data = read_file(path)
    if data is None:
        return None
    body = documents.decode(data)
    if versions and body.get("version") not in versions:
        raise ValueError(f"unsupported file version, expected {' or '.join(map(str, versions))}")
    return body


def write_document(path: Path, body: dict[str, Any]) -> None:
    """Durably write *body* as a checksummed JSON file."""
    write_file(path, documents.encode(body))


def read_record(kind: type[R], entry: Any, **given: Any) -> R:
    """Build a record from the JSON object *entry* and the *given* fields, or raise ValueError."""
    try:
        for name, annotation in kind.__annotations__.items():
            if name not in given:
                plain, optional, _ = annotation.partition(" | None")
                value = entry[name]
                given[name] = None if optional and value is None else _CONVERTERS[plain](value)
    except (KeyError, TypeError, ValueError) as exc:
        raise ValueError("a field is missing or invalid") from exc
    return kind(**given)


def make_directories(directory: DataDirectory) -> tuple[Path, ...]:
    """Create the directories for secrets, certificates and the audit log; returns them."""
    paths = (directory.secrets, directory.pki, directory.audit)
    for path in paths:
        with disk_errors("create", path):
            make_directory(path)
    return paths
