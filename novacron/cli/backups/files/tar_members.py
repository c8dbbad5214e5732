"""Reads a tar archive that arrives as a stream, in memory that does not grow with it."""

from __future__ import annotations

import tarfile
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import IO, NamedTuple, cast

_READ_BYTES = 1 << 20
_MAX_HEADER_BYTES = 1 << 20
_MAX_TIME_SECONDS = 2**33  # Nanoseconds must fit 64 bits.


class DamagedArchiveError(Exception):
    """The stream is no whole tar archive."""


class Member(NamedTuple):
    """An entry of the archive. Its *data* can be read only until the next entry is taken."""

    header: tarfile.TarInfo
    size_bytes: int
    modified_ns: int
    data: Iterator[tuple[int, bytes]]
    """Offsets and their bytes; what they leave out is a hole."""


class _ForwardFile:
    """As much of a file as tarfile needs to read headers."""

    def __init__(self, blocks: Iterable[bytes]) -> None:
        self._blocks = filter(None, blocks)
        self._left = memoryview(b"")
        self._position = 0

    def take(self, size_bytes: int) -> Iterator[bytes]:
        while size_bytes > 0:
            self._left = self._left or memoryview(next(self._blocks, b""))
            if not self._left:
                raise DamagedArchiveError("it ends in the middle of an entry")
            count = min(size_bytes, len(self._left), _READ_BYTES)
            piece, self._left = bytes(self._left[:count]), self._left[count:]
            self._position += count
            size_bytes -= count
            yield piece

    def read(self, size_bytes: int) -> bytes:
        if not 0 <= size_bytes <= _MAX_HEADER_BYTES:
            raise DamagedArchiveError(f"a header has {size_bytes} bytes")
        return b"".join(self.take(size_bytes))

    def tell(self) -> int:
        return self._position

    def seek(self, position: int) -> None:
        if position < self._position:
            raise DamagedArchiveError("an entry overlaps the one before")
        for _ in self.take(position - self._position):
            pass

    def finish(self) -> None:
        """Read to the end, so that the sender's verdict on the whole stream is heard."""
        for _ in self._blocks:
            pass


class _StrictHeader(tarfile.TarInfo):
    @classmethod
    def fromtarfile(cls, archive: tarfile.TarFile) -> _StrictHeader:
        try:
            return super().fromtarfile(archive)
        except tarfile.InvalidHeaderError as error:  # type: ignore[attr-defined]
            # tarfile would take it for the archive's end.
            raise DamagedArchiveError(str(error)) from error


def read_members(blocks: Iterable[bytes]) -> Iterator[Member]:
    """Yield the entries of the archive in *blocks*, and exhaust those. Raises DamagedArchiveError."""
    file = _ForwardFile(blocks)
    try:
        with tarfile.TarFile(
            fileobj=cast("IO[bytes]", file), tarinfo=_StrictHeader, encoding="utf-8"
        ) as archive:
            while header := archive.next():
                vars(archive)["members"].clear()  # tarfile remembers every header.
                member = _member(header, file)
                yield member
                for _ in member.data:
                    pass
                # tarfile misplaces the entry after a sparse file that has 8 GiB of data.
                archive.offset = file.tell() + -file.tell() % tarfile.BLOCKSIZE
    except (tarfile.TarError, ValueError, ArithmeticError, RecursionError) as error:
        raise DamagedArchiveError(str(error)) from error
    file.finish()


def _member(header: tarfile.TarInfo, file: _ForwardFile) -> Member:
    size_bytes = int(header.pax_headers.get("GNU.sparse.realsize", header.size))
    extents = cast("list[tuple[int, int]] | None", header.sparse)
    if not header.isreg():
        size_bytes, extents = 0, []
    elif extents is None:
        extents = [(0, size_bytes)]
    if not 0 <= size_bytes < 2**63 or any(
        not 0 <= start <= start + length <= size_bytes for start, length in extents
    ):
        raise DamagedArchiveError("a file has data beyond its size")

    def data() -> Iterator[tuple[int, bytes]]:
        for offset, length in extents:
            for piece in file.take(length):
                yield offset, piece
                offset += len(piece)

    # A float would round the nanoseconds.
    seconds = Decimal(header.pax_headers.get("mtime", header.mtime))
    modified_ns = int(seconds.min(_MAX_TIME_SECONDS).max(-_MAX_TIME_SECONDS) * 10**9)
    return Member(header, size_bytes, modified_ns, data())
