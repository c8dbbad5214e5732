"""A compressed or zipped package. Everything here blocks. The command line imports this module."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator

from novacron.record import Record
from novacron.vm.foreign import package
from novacron.vm.storage.images.archives import ArchiveReader, Entry


class Listing(Record):
    names: tuple[str, ...]
    descriptors: dict[str, bytes]  # the first of each kind, cut just past the limit
    is_complete: bool

    def read_descriptor(self, archive: str) -> str:
        """Return the descriptor's text. Raises VmInvalidError."""
        name = package.find_descriptor(self.names, archive)
        data = self.descriptors[name]
        return package.read_text(io.BytesIO(data), name, len(data))


def iterate_files(reader: ArchiveReader, entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield the files of a package. An OVA in it, as in many zip archives, yields its own."""
    seen: set[str] = set()
    for outer in entries:
        if not outer.name or package.is_attribute_file(outer.name):
            continue
        for entry in reader.inside(outer) if outer.name.lower().endswith(".ova") else [outer]:
            if not package.is_attribute_file(entry.name):
                # The task stores the names as JSON.
                name = entry.name.encode(errors="replace").decode()
                package.add_name(seen, name)
                yield entry._replace(name=name)


def list_files(reader: ArchiveReader, file: io.RawIOBase, format: str, *, whole: bool) -> Listing:
    """List a package, and close *file*. Unless *whole*, stop at an OVF, which mostly comes first."""
    names: list[str] = []
    descriptors: dict[str, bytes] = {}
    wanted = set(package.DESCRIPTOR_SUFFIXES)
    with reader.reading(file, format) as entries:
        for entry in iterate_files(reader, entries):
            names.append(entry.name)
            if (suffix := "".join(entry.name.lower().rpartition(".")[1:])) in wanted:
                wanted.remove(suffix)
                descriptors[entry.name] = _read_start(entry)
            if names == [package.EXPORT_SPEC] or (suffix == ".ovf" and not whole):
                return Listing(tuple(names), descriptors, False)
    return Listing(tuple(names), descriptors, True)


def _read_start(entry: Entry) -> bytes:
    data, most_bytes = b"", package.MAX_DESCRIPTOR_BYTES + 1
    for piece in entry.pieces:
        data += bytes(min(piece, most_bytes)) if isinstance(piece, int) else piece
        if len(data) >= most_bytes:
            break
    return data[:most_bytes]
