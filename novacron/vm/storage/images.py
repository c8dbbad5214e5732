"""Images: files that machines start from, checked before anybody can see them."""

from __future__ import annotations

import os
import re
import time
import urllib.parse
from pathlib import Path

import trio

from novacron.durable import fsync_directory
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.spec import NAME_PATTERN, Image, new_id
from novacron.vm.storage import qemu_img
from novacron.vm.storage.formats import Found, Kind, recognize
from novacron.vm.storage.incoming import Received
from novacron.vm.storage.pools import Pool, Pools, publish
from novacron.vm.storage.truncation import missing_end

ENDINGS = {"qcow2": ".qcow2", "raw": ".raw"}
INDEX = ".index"
"""The suffix of the file that :mod:`novacron.vm.storage.image_index` makes."""
FILE_ENDINGS = re.compile(r"(\.(qcow2?|img|raw|iso|bin|boot|disk))+$", re.I)


async def inspect(path: Path, *, name: str = "", kind: Kind | None = None) -> Found:
    """Detect the file's format and check that it can be used: for qcow2 also that its tables are sound.

    *kind* as in :func:`novacron.vm.storage.formats.recognize`.

    Raises:
      VmInvalidError: it cannot be used; says what it is and what to do.
      VmUnavailableError: qemu-img is not installed.
    """
    name = name or path.name

    def look() -> Found:
        with open(path, "rb") as file:
            return recognize(file, os.fstat(file.fileno()).st_size, name, kind)

    found = await trio.to_thread.run_sync(look)
    if found.format == "qcow2":
        wrong = await qemu_img.damage(path, what=f"import {name}")
        wrong = wrong or await missing_end(path, what=f"import {name}")
        if wrong:
            raise VmInvalidError(
                f"cannot import {name}",
                why=f"it is damaged, or its end is missing: {wrong}",
                remedy="copy or download it again, and compare its SHA-256",
            )
    return found


async def accept(
    pools: Pools,
    received: Received,
    *,
    name: str = "",
    kind: Kind | None = None,
    sha256: str = "",
    id: str = "",
) -> Image:
    """Check what was received and make an image of it.

    Its files are those that :func:`remove` finds by *id*, so that the caller can note before how to
    undo this. *name* is made of the file's name where none is given.

    Raises:
      VmInvalidError: it is no image, or not the one with the SHA-256 wanted. The file is removed.
      VmConflictError: the node was started anew since, and the file is gone.
    """
    pool = pools.get(received.pool)
    try:
        if sha256 and received.sha256 != (wanted := read_sha256(sha256)):
            raise VmInvalidError(
                f"cannot import {received.name}",
                why=f"its SHA-256 is {received.sha256}, not {wanted}",
                remedy="get it again; if that does not help, ask for the right sum",
            )
        found = await inspect(received.path, name=received.name, kind=kind)
        image = Image(
            id=id or new_id(),
            name=name or name_of(received.source),
            kind=found.kind,
            pool=pool.name,
            file="",
            format=found.format,
            sha256=received.sha256,
            size_bytes=found.size_bytes,
            file_bytes=received.size_bytes,
            created_at=time.time(),
            source=received.source,
        )
        ending = ENDINGS[found.format] if found.kind == "disk" else f".{found.kind}"
        image = image.model_copy(update={"file": image.id + ending})
        await trio.to_thread.run_sync(
            lambda: publish(pool, received.path, image_file(image), written=False)
        )
    except FileNotFoundError:
        raise VmConflictError(
            f"cannot import {received.name}",
            why="the node was started anew since it came, and threw it away",
            remedy="send it again",
        ) from None
    except BaseException:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(discard, received)
        raise
    return image


def discard(received: Received) -> None:
    """Remove what was received, if it is still there. Blocks."""
    received.path.unlink(missing_ok=True)


async def remove(pool: Pool, id: str) -> None:
    """Remove the files of the image *id*, if there are any."""

    def run() -> None:
        for ending in (".qcow2", ".raw", ".iso", ".boot", INDEX):
            (pool.images / (id + ending)).unlink(missing_ok=True)
        fsync_directory(pool.images)

    await trio.to_thread.run_sync(run)


def image_file(image: Image) -> str:
    """Relative to its pool."""
    return f"images/{image.file}"


def has_file(image: Image, pool: Pool) -> bool:
    """Blocks."""
    return pool.place(image_file(image)).is_file()


def index_file(id: str) -> str:
    """The same of an image's index, if it has one."""
    return f"images/{id}{INDEX}"


def name_of(source: str) -> str:
    """A name for what came from the file or URL *source*: ``debian-12-generic-amd64``."""
    if "://" in source:
        source = urllib.parse.unquote(urllib.parse.urlsplit(source).path)
    stem = FILE_ENDINGS.sub("", source.rstrip("/").replace("\\", "/").rpartition("/")[2])
    name = re.sub(r"[^A-Za-z0-9.]+", "-", stem)[:63].strip("-.")
    return name if re.fullmatch(NAME_PATTERN, name) else "image"


def read_sha256(text: str, file_name: str = "") -> str:
    """The sum in what people paste: upper case, ``sha256:`` before it, the file's name behind it, or
    all of a SHA256SUMS, in which the line of *file_name* counts.

    Raises:
      VmInvalidError: there is none, or several and none of them is the file's.
    """
    text = text.replace("\ufeff", "").replace("\u200b", "")
    sums: dict[str, str] = {}
    for line in text.splitlines():
        for found in re.findall(r"(?<![0-9A-Za-z])[0-9A-Fa-f]{64}(?![0-9A-Za-z])", line):
            sums.setdefault(found.lower(), line)
    joined = re.sub(r"(?i)^\s*sha-?256\s*[:=-]?|[\s:]+", "", text)
    if not sums and re.fullmatch(r"[0-9A-Fa-f]{64}", joined):
        return joined.lower()
    if len(sums) > 1 and file_name:
        named = re.compile(rf"(^|[\s*(/]){re.escape(file_name)}($|[\s)])")
        sums = {sum: line for sum, line in sums.items() if named.search(line)}
    if len(sums) == 1:
        return next(iter(sums))
    lengths = {32: "MD5", 40: "SHA-1", 96: "SHA-384", 128: "SHA-512"}
    other = next(
        (lengths[len(word)] for word in re.findall(r"[0-9A-Fa-f]+", text) if len(word) in lengths),
        "",
    )
    if not text.strip():
        why = "the value is empty"
    elif sums:
        why = f"there are {len(sums)} sums in it"
    elif other:
        why = f"it is a sum of the kind {other}"
    else:
        why = "a SHA-256 has 64 characters, each a digit or a letter from a to f"
    raise VmInvalidError(
        "cannot read the SHA-256 of the image",
        why=why,
        remedy="give the line of the image in the file SHA256SUMS beside it",
    )
