"""Reads the files in a compressed file or archive, within limits. Everything here blocks.

Links are skipped. The command line imports this module.
"""

from __future__ import annotations

import contextlib
import io
import os
import posixpath
import stat
import tarfile
import zipfile
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from typing import BinaryIO, cast

from novacron.parsing.text import format_size
from novacron.record import Record
from novacron.units import GIB, KIB, MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.storage.images import compression
from novacron.vm.storage.images.compression import PIECE_BYTES
from novacron.vm.storage.images.formats import (
    MAX_DISK_BYTES,
    import_error,
    packing_of,
    truncated_image_error,
)

MAX_EXPANSION = 500
EXPANSION_ALLOWANCE_BYTES = 2 * GIB
MAX_MEMBERS = 2000
MAX_INDEX_BYTES = 4 * MIB  # a zip's directory, or all of a tar's headers: both are held in memory
MAX_TAR_HEADER_BYTES = 16 * KIB
BY_HAND = "unpack the file yourself, and import what it holds"
_DATA_ERRORS = (*compression.ERRORS, tarfile.TarError, zipfile.BadZipFile, ValueError, IndexError)

Pieces = Iterable[bytes | int]
"""A file's data, and the lengths of its holes."""


class Entry(Record):
    name: str
    pieces: Pieces  # readable only until the next entry is taken


def expansion_limit_bytes(packed_bytes: int) -> int:
    """Return the most that a file of this size may unpack or convert to."""
    return EXPANSION_ALLOWANCE_BYTES + MAX_EXPANSION * packed_bytes


class _BoundedFile(io.BufferedReader):
    def read(self, size: int | None = -1, /) -> bytes:
        if size is not None and size > MAX_INDEX_BYTES:
            raise ValueError(f"the archive's index exceeds {format_size(MAX_INDEX_BYTES)}")
        return super().read(size)


class _Stream:
    """Decompressed data as a file that only moves forward. tarfile reads only its headers."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._position = self._header_bytes = 0
        self.ahead = b""
        while len(self.ahead) < tarfile.BLOCKSIZE and (piece := next(pieces, b"")):
            self.ahead += piece

    def rest(self) -> Iterator[bytes]:
        yield self.ahead
        yield from self._pieces

    def take(self, length: int) -> Iterator[bytes]:
        if length < 0:
            raise ValueError("a member has an invalid size")
        while length:
            if not (data := self.ahead or next(self._pieces, b"")):
                raise EOFError
            piece, self.ahead = data[:length], data[length:]
            self._position += len(piece)
            length -= len(piece)
            yield piece

    def read(self, length: int) -> bytes:
        self._header_bytes += length
        if length > MAX_TAR_HEADER_BYTES or self._header_bytes > MAX_INDEX_BYTES:
            raise ValueError("the archive's headers are too large")
        self.ahead = self.ahead or next(self._pieces, b"")
        return b"".join(self.take(length)) if self.ahead else b""

    def seek(self, position: int) -> None:
        deque(self.take(position - self._position), 0)

    def tell(self) -> int:
        return self._position


class ArchiveReader:
    """Reads packed files, each up to *limit_bytes* of content. *name* appears in errors.

    *report* is called often, with the bytes read, and may raise to stop the work.
    """

    def __init__(self, name: str, limit_bytes: int, report: Callable[[int], None]) -> None:
        self._name = name
        self._limit_bytes = limit_bytes
        self._report = report
        self._members = self._unpacked_bytes = 0

    @contextlib.contextmanager
    def reading(
        self, packed: io.RawIOBase, format: str, *, untar: bool = True
    ) -> Iterator[Iterator[Entry]]:
        """Yield the entries of *packed*, and close it. Raises VmInvalidError or OSError.

        A file that is only compressed is one entry without a name, as is a tar without *untar*.
        """
        self._unpacked_bytes = 0
        try:
            with (
                _BoundedFile(packed) as file,
                contextlib.closing(self._entries(file, format, untar)) as entries,
            ):
                yield entries
        except EOFError:
            raise truncated_image_error(self._name, f"the {format} data ends early") from None
        except (*_DATA_ERRORS, OSError) as exc:
            if isinstance(exc, OSError) and exc.errno:  # bz2 raises one without a number.
                raise
            why = f"the {format} file is corrupt, truncated or unsupported: {exc}"
            raise import_error(self._name, why, f"download it again, or {BY_HAND}") from exc

    def _entries(self, file: BinaryIO, format: str, untar: bool) -> Generator[Entry]:
        self.check_size(os.fstat(file.fileno()).st_size)
        if format == "zip":
            yield from self._unzip(file)
            return
        pieces: Iterator[bytes] = iter(partial(file.read, PIECE_BYTES), b"")
        if format != "tar":
            self.check_size(compression.declared_bytes(file.fileno(), format))
            pieces = compression.decompress(file, format)
        stream = _Stream(self._counted(pieces, file))
        if untar and packing_of(stream.ahead) == "tar":
            yield from self._untar(stream)
        else:
            self._count_member()
            yield Entry("", stream.rest())

    def inside(self, entry: Entry) -> Iterator[Entry]:
        """Yield the entries of a tar archive that is itself an entry."""
        stream = _Stream(self._without_holes(entry))
        if packing_of(stream.ahead) != "tar":
            raise self._refusal(f"{entry.name[-80:]!r} is not an uncompressed tar archive")
        yield from self._untar(stream)

    def _without_holes(self, entry: Entry) -> Iterator[bytes]:
        for piece in entry.pieces:
            if piece and isinstance(piece, int):
                raise self._refusal("the archive was made with --sparse")
            if piece and isinstance(piece, bytes):
                yield piece

    def check_size(self, size_bytes: int) -> None:
        if size_bytes > self._limit_bytes:
            limit = format_size(self._limit_bytes)
            raise self._refusal(f"the file unpacks past the limit for its size, {limit}")

    def _refusal(self, why: str) -> VmInvalidError:
        return import_error(self._name, why, BY_HAND)

    def _count_member(self) -> None:
        self._members += 1
        if self._members > MAX_MEMBERS:
            raise self._refusal(f"the archive has more than {MAX_MEMBERS} members")

    def _counted(self, pieces: Iterable[bytes], file: BinaryIO) -> Iterator[bytes]:
        for piece in pieces:
            self._unpacked_bytes += len(piece)
            self.check_size(self._unpacked_bytes)
            self._report(file.tell())
            if piece:
                yield piece

    def _unzip(self, file: BinaryIO) -> Iterator[Entry]:
        with zipfile.ZipFile(file) as archive:
            self.check_size(sum(entry.file_size for entry in archive.infolist()))
            for entry in archive.infolist():
                self._count_member()
                if entry.is_dir() or stat.S_ISLNK(entry.external_attr >> 16):
                    continue
                if entry.flag_bits & 1:
                    raise self._refusal("the zip archive is encrypted")
                # zipfile lacks Deflate64, and does not bound its memory for bzip2 or LZMA.
                if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
                    raise self._refusal("the zip archive uses a compression other than Deflate")
                with archive.open(entry) as content:
                    pieces = self._counted(iter(partial(content.read, PIECE_BYTES), b""), file)
                    yield Entry(posixpath.normpath(entry.filename.replace("\\", "/")), pieces)

    def _untar(self, stream: _Stream) -> Iterator[Entry]:
        with tarfile.TarFile(fileobj=cast(BinaryIO, stream), errors="replace") as archive:
            for entry in archive:
                self._count_member()
                entry.pax_headers = {}  # Each entry would keep a copy of the global ones.
                if entry.isreg():
                    stream.seek(entry.offset_data)
                    yield Entry(posixpath.normpath(entry.name), self._tar_pieces(stream, entry))
        deque(stream.rest(), 0)  # The compression's own checksum comes last.

    def _tar_pieces(self, stream: _Stream, entry: tarfile.TarInfo) -> Pieces:
        sparse = cast("list[tuple[int, int]] | None", entry.sparse)
        parts = [(0, entry.size)] if sparse is None else [part for part in sparse if part[1]]
        self.check_size(sum(length for _, length in parts))
        end = 0
        for offset, length in (*parts, (entry.size, 0)):
            if not end <= offset <= MAX_DISK_BYTES:
                raise ValueError("a sparse member has an invalid map")
            yield offset - end
            yield from stream.take(length)
            end = offset + length
