"""Uploads a local file to a node, with a progress bar."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import stat
import time
from collections.abc import Iterator, Mapping, Sequence
from io import BufferedReader
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from novacron.cli.client_errors import NodeRefusedError
from novacron.cli.current_project import beside, typed_name
from novacron.cli.output.progress import format_size
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.storage.disk_locks import lock_for_reading
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner, task_error
from novacron.errors import NovaCronError
from novacron.parsing.project_names import project_of
from novacron.system import locales, rights

if TYPE_CHECKING:
    from novacron import responses

BLOCK_BYTES = 1024 * 1024
_MAX_NAME_LENGTH = 63
REFERENCE = r"[A-Za-z0-9._-]{1,128}(@[A-Za-z0-9._-]+)?"  # A VM's or image's name, id or id prefix.


def looks_like_file(text: str) -> bool:
    """Tell a path such as ``images/os.vmdk``, even a mistyped one, from a name in the catalog."""
    return os.path.isfile(text) or bool(re.search(r"\.[A-Za-z]\w*$", text))


def open_file(text: str, action: str) -> tuple[BufferedReader, int]:
    """Open the non-empty file or block device *text* for reading, and return it with its size.

    No QEMU can write to it until it is closed. Raises ArgumentError, or VmConflictError if it is in
    use; in their messages, *action* completes "cannot".
    """
    path = Path(text).expanduser()
    why, remedy = "", "check the path"
    try:
        with rights.as_reader(path):
            file = path.open("rb")
    except FileNotFoundError:
        why = "no such file"
    except IsADirectoryError:
        why, remedy = "the path is a directory", "give the path of a file"
    except OSError as exc:
        why, remedy = exc.strerror or str(exc), "check the file's permissions"
    else:
        found = os.fstat(file.fileno())
        length = found.st_size
        if stat.S_ISBLK(found.st_mode):
            length = file.seek(0, os.SEEK_END)
            file.seek(0)
        elif not stat.S_ISREG(found.st_mode):
            why, remedy = "not a regular file or block device", "write the data to a file first"
        if not why and length:
            with contextlib.ExitStack() as on_error, rights.as_reader(path):
                on_error.enter_context(file)
                lock_for_reading(file.fileno(), path, f"cannot {action} {text}")
                on_error.pop_all()
            return file, length
        file.close()
        why = why or "the file is empty"
    raise ArgumentError(f"cannot {action} {text}", why=why, remedy=remedy)


def upload(runner: TaskRunner, path: str, query: Mapping[str, object], text: str) -> responses.Task:
    """Upload the file *text* to the API path *path*, and return the task that processes it.

    Empty *query* parameters are omitted. Raises ArgumentError if the file is unreadable, ApiError
    if the node rejects it.
    """
    from novacron.vm.storage.images import extents

    file, size = open_file(text, "send")
    name = Path(text).name
    parameters = {key: value for key, value in query.items() if value} | {"size": size}

    def put(data: Sequence[tuple[int, int]] | None, body_bytes: int, **more: int) -> responses.Task:
        blocks = _read_blocks(file, size, data, name, runner.progress)
        target = f"{path}?{urlencode(parameters | more)}"
        started: responses.TaskStarted = runner.client.put(target, blocks, body_bytes)
        if cost := started.get("cost"):
            runner.note_cost(cost)
        return started["task"]

    with file:
        runner.progress.show(f"reading {name}")
        with _reading(name):
            data = extents.without_zeros(file.fileno(), extents.find_data(file.fileno(), size))
        data_bytes = extents.total_bytes(data)
        if (body_bytes := data_bytes + len(data) * extents.HEADER.size) < size:
            try:
                return put(data, body_bytes, data_bytes=data_bytes)
            except NodeRefusedError as exc:
                # An earlier release rejects the parameter, also if another node forwards to it.
                if not re.search(r"query\.data_bytes|\(ValidationError\)", str(exc)):
                    raise
        return put(None, size)


def upload_image(runner: TaskRunner, query: Mapping[str, object], text: str) -> responses.Task:
    """Upload an image file, passing its name along for the node's error messages."""
    return upload(
        runner,
        "images/upload",
        {**query, "file": locales.escape_file_name(Path(text).name)[:255]},
        text,
    )


def is_local_file(text: str) -> bool:
    """Return whether *text* names a file or device. A folder does not hide an image of its name."""
    path = Path(text).expanduser()
    return path.exists() and not path.is_dir()


def resolve_image(
    runner: TaskRunner, text: str, kind: str, pool: str | None = None, vm_name: str = ""
) -> str:
    """Resolve an image name or local file to an image, uploading the file if it is new.

    If the VM's *pool* is shared, the file goes there, or the VM could not run on another node.
    It goes to the VM's project, whatever images the others have.
    Raises ArgumentError if *text* is neither, ApiError if the node rejects the upload.
    """
    from novacron.vm.storage.images.names import KNOWN_SUFFIXES, name_from_source

    path = Path(text).expanduser()
    if (
        not is_local_file(text)
        and re.fullmatch(REFERENCE, text)
        and not KNOWN_SUFFIXES.search(text)
    ):
        return text
    file, _ = open_file(text, "use")
    with file:
        runner.progress.show(f"reading {path.name}")
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    shared = pool if pool and _is_shared(runner, pool) else ""
    known: responses.ImageList = runner.client.get(f"images?sha256={digest}")
    project = project_of(
        typed_name(runner.client, vm_name, [one["name"] for one in known["images"]])
    )
    for image in known["images"]:
        is_usable = image["kind"] == kind and project_of(image["name"]) == project
        if is_usable and (not shared or image["pool"] == shared):
            return image["id"]
    # Add the digest, since file names such as vmlinuz are not unique.
    suffix = f"-{shared[:20].rstrip('-.')}-{digest[:8]}" if shared else f"-{digest[:8]}"
    name = name_from_source(text)[: _MAX_NAME_LENGTH - len(suffix)].rstrip("-.") + suffix
    name = beside(vm_name, name)
    query = {"name": name, "kind": kind, "sha256": digest, "pool": shared}
    task = runner.wait_for(upload_image(runner, query, text))
    if task["state"] != "done":
        raise task_error(task)
    return name


def _is_shared(runner: TaskRunner, pool: str) -> bool:
    with contextlib.suppress(NovaCronError):  # A restricted token may not list the pools.
        listed: responses.PoolList = runner.client.get("pools")
        return any(one["name"] == pool and one["shared"] for one in listed["pools"])
    return False


@contextlib.contextmanager
def _reading(name: str) -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        raise ArgumentError(f"cannot read {name}", why=exc.strerror or str(exc)) from exc


def _read_blocks(
    file: BufferedReader,
    size: int,
    data: Sequence[tuple[int, int]] | None,
    name: str,
    progress: ProgressDisplay,
) -> Iterator[bytes]:
    """Yield the extents *data* of *file*, or with None all of it, while updating the progress bar."""
    from novacron.vm.storage.images import extents

    def read(offset: int, count: int) -> bytes:
        with _reading(name):
            return os.pread(file.fileno(), count, offset)

    parts = [(0, size)] if data is None else data
    began, sent, total = time.monotonic(), 0, extents.total_bytes(parts)
    for extent in parts:
        header = b"" if data is None else extents.HEADER.pack(*extent)
        for offset, length in extents.split(*extent, BLOCK_BYTES):
            block = read(offset, length)
            sent += length
            # Check before sending the last block, without which the node discards the upload.
            at_end = len(read(size - 1, 2)) if sent == total else 1
            if len(block) < length or at_end != 1:
                raise ArgumentError(
                    f"cannot send {name}",
                    why=f"the file {'grew' if at_end > 1 else 'shrank'} during the upload",
                    remedy="retry when nothing is writing to the file",
                )
            yield header + block
            header = b""
            speed = sent / max(0.001, time.monotonic() - began)
            progress.show(
                f"uploading {name}: {format_size(sent)} of {format_size(total)}, {format_size(speed)}/s",
                sent,
                total,
            )
    progress.show(f"verifying {name}", sent, total)
