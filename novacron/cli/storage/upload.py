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
from novacron.cli.output.progress import size
from novacron.cli.output.progress_bar import Advance
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import Task, Work, failure

BLOCK = 1024 * 1024
_LONGEST_NAME = 63
REFERENCE = r"[A-Za-z0-9._-]{1,128}(@[A-Za-z0-9._-]+)?"
"""Matches a reference to a VM or image: a name, an id or an id prefix."""


def open_file(text: str, doing: str) -> tuple[BufferedReader, int]:
    """Open the file or block device *text* for reading, and return it with its size.

    Raises:
      ArgumentError: It is unreadable or empty. *action* completes "cannot" in the message.
    """
    path = Path(text).expanduser()
    why, remedy = "", "check the path"
    try:
        with rights.reading(path):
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
    raise ArgumentError(f"cannot {doing} {text}", why=why, remedy=remedy)


def upload(work: Work, path: str, query: Mapping[str, object], text: str) -> Task:
    """Upload the file *text* to the API path *path*, and return the task that processes it.

    Args:
      query: Query parameters; empty ones are omitted.

    Raises:
      ArgumentError: The file is unreadable.
      ApiError: The node rejects the upload.
    """
    file, length = open_file(text, "send")
    with file:
        given = {name: value for name, value in query.items() if value}
        target = f"{path}?{urlencode({**given, 'size': length})}"
        blocks = _blocks(file, length, Path(text).name, work.advance)
        task: Task = work.client.put(target, blocks, length)["task"]
        return task


def upload_image(work: Work, query: Mapping[str, object], text: str) -> Task:
    """Upload an image file, passing its name along for the node's error messages."""
    return upload(
        work, "images/upload", {**query, "file": locales.escaped(Path(text).name)[:255]}, text
    )


def image_for(work: Work, text: str, kind: str) -> str:
    """Resolve an image name or local file to an image, uploading the file if it is new.

    Raises:
      ArgumentError: *text* is neither a file nor a valid image name.
      ApiError: The node rejects the upload.
    """
    from novacron.vm.storage.images import FILE_ENDINGS, name_of

    path = Path(text).expanduser()
    if not path.exists() and re.fullmatch(REFERENCE, text) and not FILE_ENDINGS.search(text):
        return text
    file, _ = open_file(text, "use")
    with file:
        work.advance.show(f"reading {path.name}")
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    for image in work.client.get(f"images?sha256={digest}")["images"]:
        if image["kind"] == kind:
            return str(image["id"])
    # Add the digest, since file names such as vmlinuz are not unique.
    name = f"{name_of(text)[: _LONGEST_NAME - 9].rstrip('-.')}-{digest[:8]}"
    query = {"name": name, "kind": kind, "sha256": digest}
    task = work.end_of(upload_image(work, query, text))
    if task["state"] != "done":
        raise failure(task)
    return name


def _read(file: BufferedReader, count: int, name: str) -> bytes:
    try:
        return file.read(count)
    except OSError as exc:
        raise ArgumentError(f"cannot read {name}", why=exc.strerror or str(exc)) from exc


def _blocks(file: BufferedReader, length: int, name: str, advance: Advance) -> Iterator[bytes]:
    """Yield the blocks of *file* while updating the progress bar."""
    began, sent = time.monotonic(), 0
    while block := _read(file, min(BLOCK, length - sent), name):
        # Check before sending the last block, without which the node discards the upload.
        if sent + len(block) == length and _read(file, 1, name):
            raise ArgumentError(
                f"cannot send {name}",
                why="the file grew during the upload",
                remedy="retry when nothing is writing to the file",
            )
        yield block
        sent += len(block)
        speed = sent / max(0.001, time.monotonic() - began)
        advance.show(
            f"uploading {name}: {size(sent)} of {size(length)}, {size(speed)}/s", sent, length
        )
    if sent < length:
        raise ArgumentError(
            f"cannot send {name}",
            why="the file shrank during the upload",
            remedy="retry when nothing is writing to the file",
        )
    advance.show(f"verifying {name}", sent, length)
