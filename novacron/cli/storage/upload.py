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
"""A reference to a machine or an image: a name, an id, the beginning of an id."""


def open_file(text: str, doing: str) -> tuple[BufferedReader, int]:
    """The file *text*, open for reading, and its size. *doing* completes "cannot".

    Raises:
      ArgumentError: it is no file that can be read.
    """
    path = Path(text).expanduser()
    why, remedy = "", "check the path"
    try:
        with rights.reading(path):
            file = path.open("rb")
    except FileNotFoundError:
        why = "there is no such file"
    except IsADirectoryError:
        why, remedy = "it is a directory", "name the file itself"
    except OSError as exc:
        why, remedy = exc.strerror or str(exc), "make it readable for you"
    else:
        found = os.fstat(file.fileno())
        length = found.st_size
        if stat.S_ISBLK(found.st_mode):
            length = file.seek(0, os.SEEK_END)
            file.seek(0)
        elif not stat.S_ISREG(found.st_mode):
            why, remedy = "it is neither a file nor a disk", "write it to a file first"
        if not why and length:
            return file, length
        file.close()
        why = why or "it is empty"
    raise ArgumentError(f"cannot {doing} {text}", why=why, remedy=remedy)


def upload(work: Work, path: str, query: Mapping[str, object], text: str) -> Task:
    """Send the file *text* to *path*; returns the task that the node goes on with.

    Args:
      query: Parameters; empty ones are left out.

    Raises:
      ArgumentError: the file cannot be read.
      ApiError: the node refuses it.
    """
    file, length = open_file(text, "send")
    with file:
        given = {name: value for name, value in query.items() if value}
        target = f"{path}?{urlencode({**given, 'size': length})}"
        blocks = _blocks(file, length, Path(text).name, work.advance)
        task: Task = work.client.put(target, blocks, length)["task"]
        return task


def upload_image(work: Work, query: Mapping[str, object], text: str) -> Task:
    """As :func:`upload`; the node calls the file by its name when it refuses it."""
    return upload(
        work, "images/upload", {**query, "file": locales.escaped(Path(text).name)[:255]}, text
    )


def image_for(work: Work, text: str, kind: str) -> str:
    """The image that *text* means: one that the node has, or a file, which is sent unless the node
    has its content already.

    Raises:
      ArgumentError: there is no such file, and *text* is no image's name either.
      ApiError: the node refuses it.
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
    # Kernels are all called vmlinuz.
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
    """The content of *file*, with a progress bar."""
    began, sent = time.monotonic(), 0
    while block := _read(file, min(BLOCK, length - sent), name):
        # Before the last block: without it the node discards the upload.
        if sent + len(block) == length and _read(file, 1, name):
            raise ArgumentError(
                f"cannot send {name}",
                why="it became longer meanwhile",
                remedy="try again once nothing writes to it",
            )
        yield block
        sent += len(block)
        speed = sent / max(0.001, time.monotonic() - began)
        advance.show(
            f"sending {name}: {size(sent)} of {size(length)}, {size(speed)}/s", sent, length
        )
    if sent < length:
        raise ArgumentError(
            f"cannot send {name}",
            why="it became shorter meanwhile",
            remedy="try again once nothing writes to it",
        )
    advance.show(f"the node checks {name}", sent, length)
