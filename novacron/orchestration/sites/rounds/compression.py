"""One zstd stream for all blocks of a round, at the highest level that keeps the link busy."""

from __future__ import annotations

import io
from typing import TYPE_CHECKING, Final

import zstandard

from novacron.orchestration.sites.rounds.frames import protocol_error
from novacron.pacing import clock
from novacron.units import MIB

if TYPE_CHECKING:
    from typing_extensions import Buffer

WINDOW_LOG: Final = 26
"""64 MiB at each end: a file system has similar files far apart."""
LEVELS: Final = (3, 5, 7, 9, 12, 16, 18)
"""Level 1 would send 16 % more of a database, and save little of a round's CPU time."""
FIRST_LEVEL: Final = 7
"""Within 2 % of level 9 for two thirds of its time, which a short round has to wait for."""
REVIEW_BYTES: Final = 32 * MIB
REVIEW_SECONDS: Final = 4.0
"""A level stays for at least this much, since a change forgets the window."""
TOO_BUSY, TOO_IDLE = 0.9, 0.3
"""The part of the time that is spent compressing. The next level takes up to three times as long."""


def next_level(level: int, busy: float) -> int:
    step = -1 if busy > TOO_BUSY else 1 if busy < TOO_IDLE else 0
    return LEVELS[min(max(LEVELS.index(level) + step, 0), len(LEVELS) - 1)]


class Compressor:
    def __init__(self) -> None:
        self._level = FIRST_LEVEL
        self._stream: zstandard.ZstdCompressionObj | None = None
        self._since = self._busy_seconds = 0.0
        self._bytes = 0

    def compress(self, data: bytes) -> bytes:
        """Return all that the other end needs to get *data*. Blocks."""
        if not data:
            return b""
        began = clock.monotonic()
        self._since = self._since or began
        if self._stream is None:
            parameters = zstandard.ZstdCompressionParameters(
                compression_level=self._level, window_log=WINDOW_LOG, enable_ldm=True
            )
            self._stream = zstandard.ZstdCompressor(compression_params=parameters).compressobj()
        packed = self._stream.compress(data) + self._stream.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)
        now = clock.monotonic()
        self._busy_seconds += now - began
        self._bytes += len(data)
        if self._bytes >= REVIEW_BYTES and now - self._since >= REVIEW_SECONDS:
            level = next_level(self._level, self._busy_seconds / (now - self._since))
            self._since, self._busy_seconds, self._bytes = now, 0.0, 0
            if level != self._level:
                packed += self._stream.flush()
                self._level, self._stream = level, None
        return packed


class _BoundedBuffer(io.BytesIO):
    limit = 0

    def write(self, data: Buffer, /) -> int:
        if self.tell() + memoryview(data).nbytes > self.limit:
            raise protocol_error("it has more data than was asked for")
        return super().write(data)


class Decompressor:
    def __init__(self, most_bytes: int) -> None:
        self._buffer = _BoundedBuffer()
        context = zstandard.ZstdDecompressor(max_window_size=1 << WINDOW_LOG)
        # With less room, zstd would keep the end of the output until more input comes.
        self._stream = context.stream_writer(self._buffer, write_size=most_bytes + 1)

    def decompress(self, packed: bytes, size_bytes: int) -> bytes:
        """Return exactly *size_bytes*. Blocks. Raises VmInvalidError."""
        self._buffer.limit = size_bytes
        self._buffer.seek(0)
        self._buffer.truncate()
        try:
            if packed:
                self._stream.write(packed)
        except zstandard.ZstdError as exc:
            raise protocol_error(f"its data cannot be decompressed: {exc}") from None
        if self._buffer.tell() != size_bytes:
            raise protocol_error("it has less data than was asked for")
        return self._buffer.getvalue()
