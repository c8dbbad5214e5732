"""An OVA, or any tar archive of a descriptor and its disks. The command line imports this module."""

from __future__ import annotations

import io
import os
import posixpath
import re
import tarfile
from collections.abc import Collection, Iterator
from itertools import product
from typing import IO, Protocol
from urllib.parse import unquote

from novacron.parsing.text import decode
from novacron.units import KIB, MIB
from novacron.vm.foreign.model import decode_as, import_error
from novacron.vm.storage.images.formats import packing_of

MAX_DESCRIPTOR_BYTES = 768 * KIB
"""As JSON, it fits into an API request."""
MAX_FILES = 1024
MAX_NAME_CHARACTERS = 1024
MAX_HEADER_BYTES = 4 * MIB
EXPORT_SPEC = "machine.json"
DESCRIPTOR_SUFFIXES = (".ovf", ".vmx", ".xml", ".conf")
FORMATS_BY_SUFFIX = {
    ".raw": "raw", ".qcow2": "qcow2", ".vmdk": "vmdk", ".vdi": "vdi", ".vhd": "vpc", ".vhdx": "vhdx",
    ".gz": "", ".xz": "", ".zst": "", ".bz2": "", ".lz4": "", ".zip": "",
}  # fmt: skip
VOLUME_SUFFIXES = tuple(dict.fromkeys(("", ".raw", ".qcow2", ".img", *FORMATS_BY_SUFFIX)))
"""A copy of an LVM, ZFS or Ceph volume usually gains a suffix."""
ACCEPTED_FORMS = (
    "give an OVA (also compressed or zipped), an OVF, a .vmx file, a libvirt domain's XML, a Proxmox "
    "configuration or a file from `novacron vm export`; for a disk alone, use `novacron image import`"
)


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


def is_tar(head: bytes) -> bool:
    return head[257:262] == b"ustar"


def compression_of(head: bytes) -> str:
    """Return how a package that starts so is compressed or zipped, or "" if it is not."""
    return "" if is_tar(head) else packing_of(head)


def iterate_files(
    file: Seekable, archive: str = "the file"
) -> Iterator[tuple[str, tarfile.TarInfo]]:
    """Yield each file, by its path in the archive. Seeks only forward; raises VmInvalidError."""
    seen: set[str] = set()
    try:
        with tarfile.open(
            fileobj=_HeaderReader(file), mode="r:", encoding="utf-8", errors="replace"
        ) as entries:
            for entry in entries:
                name = posixpath.normpath(entry.name)
                if entry.isdir() or is_attribute_file(name):
                    continue
                _check_entry(entry)
                add_name(seen, name)
                yield name, entry
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as exc:
        if not seen:
            why = f"{archive} is not a tar archive, as an OVA is"
            raise import_error(why, f"download it again, or {ACCEPTED_FORMS}") from None
        why = f"{archive} is truncated or corrupt: {exc}"
        raise import_error(why, "copy or download it again") from None


def is_attribute_file(name: str) -> bool:
    """macOS adds ._NAME for each file's attributes."""
    return posixpath.basename(name).startswith("._")


def add_name(seen: set[str], name: str) -> None:
    """Count one more file of an archive. Raises VmInvalidError."""
    if name in seen:
        raise import_error(f"{name[-200:]!r} is in the archive twice", "remove one entry")
    if len(seen) == MAX_FILES or len(name) > MAX_NAME_CHARACTERS:
        raise import_error(f"the archive has more than {MAX_FILES} files, or too long a name")
    seen.add(name)


def _check_entry(entry: tarfile.TarInfo) -> None:
    if entry.size < 0 or len(entry.name) > MAX_NAME_CHARACTERS:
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


def find_descriptor(names: Collection[str], archive: str = "the import") -> str:
    if (name := find_by_suffix(names, *DESCRIPTOR_SUFFIXES)) is None:
        why = f"{archive} holds no .ovf, .vmx, .xml or .conf file that describes a VM"
        raise import_error(why, ACCEPTED_FORMS)
    return name


def plain_name(path: str) -> str:
    """Return a file's name without folders and %XX escapes, which only some exporters decode."""
    return unquote(posixpath.basename(path))


def find_disk_file(paths: Collection[str], name: str) -> tuple[str, str]:
    """Return the path of the file that a descriptor calls *name*, and the suffix that it gained.

    The package may be in a folder, or have lost its folders. Raises VmInvalidError.
    """
    spellings = [(path, f"/{path}") for path in paths], [(one, f"/{unquote(one)}") for one in paths]
    for tail, suffix, spelled in product(
        (name, posixpath.basename(name)), VOLUME_SUFFIXES, spellings
    ):
        found = [path for path, text in spelled if text.endswith(f"/{tail}{suffix}")]
        found.sort(key=lambda path: path.count("/"))
        if len(found) > 1 and found[0].count("/") == found[1].count("/"):
            why = f"{name} could be {found[0]!r} or {found[1]!r}"
            raise import_error(why, "give the files different names, also in the descriptor")
        if found:
            return found[0], suffix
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
