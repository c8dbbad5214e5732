"""An OVA, or any tar archive of a descriptor and its disks. The command line imports this module."""

from __future__ import annotations

import io
import os
import re
import tarfile
from collections.abc import Collection, Iterator
from typing import IO, Protocol

from novacron.text import decode
from novacron.units import KIB, MIB
from novacron.vm.foreign.model import decode_as, import_error

MAX_DESCRIPTOR_BYTES = 768 * KIB
"""As JSON, it fits into an API request."""
MAX_FILES = 1024
MAX_HEADER_BYTES = 4 * MIB
DESCRIPTOR_SUFFIXES = (".ovf", ".xml", ".conf")
VOLUME_SUFFIXES = ("", ".raw", ".qcow2", ".img", ".vmdk")
"""A copy of an LVM, ZFS or Ceph volume usually gains a suffix."""


class Seekable(Protocol):
    def read(self, size: int, /) -> bytes: ...

    def seek(self, offset: int, /) -> int: ...

    def tell(self) -> int: ...


class _HeaderReader(io.RawIOBase):
    """Limits the bytes read in all: with holes, a small upload can hold terabytes of headers."""

    def __init__(self, file: Seekable) -> None:
        self._file = file
        self._remaining_bytes = MAX_HEADER_BYTES

    def read(self, size: int = -1, /) -> bytes:
        if not 0 <= size <= self._remaining_bytes:
            raise ValueError("the headers are too large")
        self._remaining_bytes -= size
        return self._file.read(size)

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        return self._file.seek(offset)

    def tell(self) -> int:
        return self._file.tell()


def iterate_files(file: Seekable) -> Iterator[tuple[str, tarfile.TarInfo]]:
    """Yield each file, by its name without directories. Seeks only forward; raises VmInvalidError."""
    seen = set()
    try:
        with tarfile.open(
            fileobj=_HeaderReader(file), mode="r:", encoding="utf-8", errors="replace"
        ) as archive:
            for entry in archive:
                name = os.path.basename(entry.name)
                # macOS adds ._NAME for each file's attributes.
                if entry.isdir() or name.startswith("._"):
                    continue
                _check_entry(entry)
                if name in seen:
                    raise import_error(f"{name!r} is in the archive twice", "remove one entry")
                seen.add(name)
                if len(seen) > MAX_FILES:
                    raise import_error(f"the archive has more than {MAX_FILES} files")
                yield name, entry
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as exc:
        if not seen:
            why = "the file is not an uncompressed tar archive, as an OVA is"
            raise import_error(why, "decompress it, or download it again") from None
        why = f"the archive is truncated or corrupt: {exc}"
        raise import_error(why, "copy or download it again") from None


def _check_entry(entry: tarfile.TarInfo) -> None:
    if entry.size < 0 or len(entry.name) > 1024:
        raise ValueError("invalid header")
    if entry.issparse():
        raise import_error("the archive was made with --sparse", "unpack it, and import its OVF")
    if not entry.isreg() or entry.name.startswith("/") or ".." in entry.name.split("/"):
        why = f"{entry.name!r} is a link, or refers to a file outside the import"
        raise import_error(why, "remove the entry")


def find_by_suffix(names: Collection[str], *suffixes: str) -> str | None:
    """Return the only name with the first suffix that occurs. Raises VmInvalidError for several."""
    for suffix in suffixes:
        found = [name for name in names if name.lower().endswith(suffix)]
        if len(found) > 1:
            raise import_error(f"the import has several {suffix} files", "import one VM at a time")
        if found:
            return found[0]
    return None


def find_descriptor(names: Collection[str]) -> str:
    if (name := find_by_suffix(names, *DESCRIPTOR_SUFFIXES)) is None:
        raise import_error("the import has no .ovf, .xml or .conf file that describes the VM")
    return name


def find_disk_file(names: Collection[str], name: str) -> str:
    for suffix in VOLUME_SUFFIXES:
        if name + suffix in names:
            return name + suffix
    raise import_error(f"{name} is missing", "include all of the VM's disks in the import")


def read_text(file: IO[bytes], name: str, size_bytes: int) -> str:
    """Read a descriptor or a manifest from the file's position. Blocks; raises VmInvalidError."""
    if size_bytes > MAX_DESCRIPTOR_BYTES:
        why = f"{name} is larger than {MAX_DESCRIPTOR_BYTES // KIB} KiB"
        raise import_error(why, "remove long texts, such as licences, from it")
    data = file.read(size_bytes)
    try:
        return decode(data)
    except UnicodeError:
        # Both XML and .vmx files declare theirs at the top.
        declared = re.search(rb"""(?i)encoding\s*=\s*["']([\w-]+)""", data[:KIB])
        return decode_as(data, declared[1].decode() if declared else "")
