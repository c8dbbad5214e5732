"""Checks the files of an OVF package against its manifest."""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections import Counter
from collections.abc import Collection
from pathlib import Path
from urllib.parse import unquote

import trio

from novacron.record import Record
from novacron.units import MIB
from novacron.vm.foreign.model import import_error
from novacron.vm.foreign.package import plain_name

_LINE = r"(?i)SHA(?:2?-)?(1|256|512)\s*\((.{1,300})\)\s*=\s*([0-9a-f]+)"


class Checksum(Record):
    algorithm: str
    digest: str


def read_checksums(text: str, folder: str, paths: Collection[str]) -> dict[str, Checksum]:
    """Return what a manifest in *folder* lists for any of *paths*. Raises VmInvalidError."""
    listed = {
        unquote(posixpath.normpath(posixpath.join(folder, name))): checksum
        for name, checksum in _parse(text).items()
    }
    # Folders may have been lost on either side, which is harmless where a name is unique.
    by_name = {posixpath.basename(path): checksum for path, checksum in listed.items()}
    counts = Counter(map(plain_name, paths)) | Counter(map(posixpath.basename, listed))
    found = {}
    for path in paths:
        unique = by_name.get(plain_name(path)) if counts[plain_name(path)] == 1 else None
        if checksum := listed.get(unquote(path), unique):
            found[path] = checksum
    return found


def _parse(text: str) -> dict[str, Checksum]:
    checksums = {}
    for number, line in enumerate(text.splitlines(), 1):
        if found := re.fullmatch(_LINE, line.strip()):
            checksums[found[2].replace("\\", "/")] = Checksum(f"sha{found[1]}", found[3].lower())
        elif line.strip():
            raise import_error(f"line {number} of the manifest is not `SHA256(FILE)= DIGEST`")
    return checksums


def verify(path: Path, name: str, expected: Checksum) -> None:
    """Raise VmInvalidError unless the file has the checksum. Call it in a worker thread."""
    digest = hashlib.new(expected.algorithm)
    with open(path, "rb", 0) as file:
        while data := file.read(MIB):
            trio.from_thread.check_cancelled()
            digest.update(data)
    if digest.hexdigest() != expected.digest:
        raise import_error(
            f"{name} does not match its {expected.algorithm.upper()} checksum in the manifest",
            "copy or download the VM again; if you edited the file, update or delete the .mf file",
        )
