"""The engine's compression codecs, and content-defined chunking for deduplication.

Compression itself is in ``native/src/amst/nc_amst_encode.c``. Calls release the GIL, and raise
NativeUnavailableError without the C extension.
"""

from __future__ import annotations

from novacron._native.ffi import Bytes, NativeInvalidError, native
from novacron.record import Record

CODECS = ("raw", "lz4", "zstd")
"""By their numbers in a frame, ``enum nc_codec_id``."""


def available() -> tuple[str, ...]:
    """Return the codecs whose libraries are installed, always including ``raw``."""
    bits = native().lib.nc_codec_available()
    return tuple(name for number, name in enumerate(CODECS) if bits >> number & 1)


def version(codec: str) -> str:
    """Return a codec's library version, if installed. Raises NativeInvalidError if unknown."""
    loaded = native()
    return loaded.text(loaded.lib.nc_codec_version(_codec_id_for_name(codec)))


def unavailable_reason(codec: str) -> str:
    """Return why a codec's library is unusable, or "". Raises NativeInvalidError if unknown."""
    loaded = native()
    return loaded.text(loaded.lib.nc_codec_missing(_codec_id_for_name(codec)))


class BlockSizes(Record):
    """Chunk sizes in bytes (see ``native/include/nc_cdc.h``); both nodes must use the same."""

    minimum: int
    average: int
    maximum: int


def block_ends(sizes: BlockSizes, data: Bytes, *, last: bool = True) -> list[int]:
    """Return the end offsets of the FastCDC chunks in *data*, which starts at a chunk boundary.

    Unless *last*, an end that depends on later data is omitted: pass the remainder again with more
    data. ``sizes.maximum`` bytes always yield an end. Raises NativeInvalidError for invalid
    *sizes*.
    """
    loaded = native()
    for size in sizes:
        if not 0 <= size < 2**32:
            raise NativeInvalidError(f"invalid chunk size of {size} bytes")
    cdc = loaded.ffi.new("struct nc_cdc *", sizes._asdict())
    loaded.call("invalid chunk sizes", loaded.lib.nc_cdc_check, cdc)
    # Every chunk but the last is longer than the minimum.
    most = len(data) // sizes.minimum + 1
    ends = loaded.ffi.new("size_t[]", most)
    with loaded.ffi.from_buffer(data) as pointer:
        count = loaded.lib.nc_cdc_ends(cdc, pointer, len(pointer), last, ends, most)
    return list(loaded.ffi.unpack(ends, count))


def _codec_id_for_name(codec: str) -> int:
    """Return the number of the compression codec *codec*. Raises NativeInvalidError."""
    try:
        return CODECS.index(codec)
    except ValueError:
        raise NativeInvalidError(
            f"unknown codec {codec!r}", remedy=f"choose one of {', '.join(CODECS)}"
        ) from None
