"""Uploads a local file to a node, with a progress bar."""

from __future__ import annotations

import hashlib
import os
import re
import stat
import time
from collections.abc import Iterator, Mapping
from io import BufferedReader
from pathlib import Path
from urllib.parse import urlencode

from novacron import locales, rights
from novacron.cli.output.progress import format_size
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import Task, TaskRunner, task_error

BLOCK_BYTES = 1024 * 1024
_MAX_NAME_LENGTH = 63
REFERENCE = r"[A-Za-z0-9._-]{1,128}(@[A-Za-z0-9._-]+)?"  # A VM's or image's name, id or id prefix.


def open_file(text: str, action: str) -> tuple[BufferedReader, int]:
    """Open the non-empty file or block device *text* for reading, and return it with its size.

    Raises ArgumentError, in whose message *action* completes "cannot".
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
            return file, length
        file.close()
        why = why or "the file is empty"
    raise ArgumentError(f"cannot {action} {text}", why=why, remedy=remedy)


def upload(runner: TaskRunner, path: str, query: Mapping[str, object], text: str) -> Task:
    """Upload the file *text* to the API path *path*, and return the task that processes it.

    Empty *query* parameters are omitted. Raises ArgumentError if the file is unreadable, ApiError
    if the node rejects it.
    """
    file, length = open_file(text, "send")
    with file:
        parameters = {name: value for name, value in query.items() if value}
        target = f"{path}?{urlencode({**parameters, 'size': length})}"
        blocks = _read_blocks(file, length, Path(text).name, runner.progress)
        task: Task = runner.client.put(target, blocks, length)["task"]
        return task


def upload_image(runner: TaskRunner, query: Mapping[str, object], text: str) -> Task:
    """Upload an image file, passing its name along for the node's error messages."""
    return upload(
        runner,
        "images/upload",
        {**query, "file": locales.escape_file_name(Path(text).name)[:255]},
        text,
    )


def resolve_image(runner: TaskRunner, text: str, kind: str) -> str:
    """Resolve an image name or local file to an image, uploading the file if it is new.

    Raises ArgumentError if *text* is neither, ApiError if the node rejects the upload.
    """
    from novacron.vm.storage.images.store import KNOWN_SUFFIXES, name_from_source

    path = Path(text).expanduser()
    if not path.exists() and re.fullmatch(REFERENCE, text) and not KNOWN_SUFFIXES.search(text):
        return text
    file, _ = open_file(text, "use")
    with file:
        runner.progress.show(f"reading {path.name}")
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    for image in runner.client.get(f"images?sha256={digest}")["images"]:
        if image["kind"] == kind:
            return str(image["id"])
    # Add the digest, since file names such as vmlinuz are not unique.
    name = f"{name_from_source(text)[: _MAX_NAME_LENGTH - 9].rstrip('-.')}-{digest[:8]}"
    query = {"name": name, "kind": kind, "sha256": digest}
    task = runner.wait_for(upload_image(runner, query, text))
    if task["state"] != "done":
        raise task_error(task)
    return name


def _read_file_block(file: BufferedReader, count: int, name: str) -> bytes:
    try:
        return file.read(count)
    except OSError as exc:
        raise ArgumentError(f"cannot read {name}", why=exc.strerror or str(exc)) from exc


def _read_blocks(
    file: BufferedReader, length: int, name: str, progress: ProgressDisplay
) -> Iterator[bytes]:
    """Yield the blocks of *file* while updating the progress bar."""
    began, sent = time.monotonic(), 0
    while block := _read_file_block(file, min(BLOCK_BYTES, length - sent), name):
        # Check before sending the last block, without which the node discards the upload.
        if sent + len(block) == length and _read_file_block(file, 1, name):
            raise ArgumentError(
                f"cannot send {name}",
                why="the file grew during the upload",
                remedy="retry when nothing is writing to the file",
            )
        yield block
        sent += len(block)
        speed = sent / max(0.001, time.monotonic() - began)
        progress.show(
            f"uploading {name}: {format_size(sent)} of {format_size(length)}, {format_size(speed)}/s",
            sent,
            length,
        )
    if sent < length:
        raise ArgumentError(
            f"cannot send {name}",
            why="the file shrank during the upload",
            remedy="retry when nothing is writing to the file",
        )
    progress.show(f"verifying {name}", sent, length)
