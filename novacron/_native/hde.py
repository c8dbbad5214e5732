"""Which compression libraries the engine has, and content-defined chunking for deduplication.

Compression itself happens in the engine (``native/src/nc_amst_encode.c``). cffi releases the
interpreter's lock during each call, so that a worker thread may cut blocks.
"""

from __future__ import annotations

from novacron._native.ffi import Bytes, NativeInvalidError, native
from novacron.record import Record

CODECS = ("raw", "lz4", "zstd")
"""By their numbers in a frame, ``enum nc_codec_id``."""


def available() -> tuple[str, ...]:
    """The codecs whose libraries are on this machine; ``raw`` always.

    Raises:
      NativeUnavailableError: there is no compiled module; so for all functions here.
    """
    bits = native().lib.nc_codec_available()
    return tuple(name for number, name in enumerate(CODECS) if bits >> number & 1)


def version(codec: str) -> str:
    """``1.5.4``; empty where the library is missing, and for ``raw``.

    Raises:
      NativeInvalidError: there is no such codec.
    """
    loaded = native()
    return loaded.text(loaded.lib.nc_codec_version(_number(codec)))


def missing(codec: str) -> str:
    """Why the library of *codec* cannot be used; empty where it can, and for ``raw``.

    Raises:
      NativeInvalidError: there is no such codec.
    """
    loaded = native()
    return loaded.text(loaded.lib.nc_codec_missing(_number(codec)))


class BlockSizes(Record):
    """Bytes of the blocks a file is cut into; see ``native/include/nc_cdc.h`` for what is possible.
    Two nodes find the same blocks with the same sizes only."""

    minimum: int
    average: int
    maximum: int


def block_ends(sizes: BlockSizes, data: Bytes, *, last: bool = True) -> list[int]:
    """Where the blocks end that begin at the start of *data*, by FastCDC.

    Args:
      sizes: Of the blocks.
      data: From where a block begins.
      last: Whether nothing follows *data*. If something does, an end that depends on it is not in the
        list: what is behind the last end is to be given again, with more behind it. Of at least
        ``sizes.maximum`` bytes there is always one.

    Raises:
      NativeInvalidError: there are no blocks of such sizes.
    """
    loaded = native()
    for size in sizes:
        if not 0 <= size < 2**32:
            raise NativeInvalidError(f"no block has {size} bytes")
    cdc = loaded.ffi.new("struct nc_cdc *", sizes._asdict())
    loaded.call("cannot cut into such blocks", loaded.lib.nc_cdc_check, cdc)
    # The shortest block but the last is longer than the minimum.
    most = len(data) // sizes.minimum + 1
    ends = loaded.ffi.new("size_t[]", most)
    with loaded.ffi.from_buffer(data) as pointer:
        count = loaded.lib.nc_cdc_ends(cdc, pointer, len(pointer), last, ends, most)
    return list(loaded.ffi.unpack(ends, count))


def _number(codec: str) -> int:
    try:
        return CODECS.index(codec)
    except ValueError:
        raise NativeInvalidError(
            f"there is no codec {codec!r}", remedy=f"choose one of {', '.join(CODECS)}"
        ) from None
