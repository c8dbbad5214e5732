"""Reads the statistics of a link's streams from the C engine.

A busy link is sampled some thirty times a second. Reading each field through cffi took a third of
the event loop's time, so the structs are unpacked whole.
"""

from __future__ import annotations

import functools
import struct
from operator import itemgetter
from typing import Any, Final

from novacron._native.ffi import Pointer, native
from novacron.dwcp.link import StreamStatistics

_STREAM_STATES: Final = {1: "greeting", 2: "open", 3: "retiring"}
_TRANSPORTS: Final = {1: "tcp", 2: "rdma"}
_STRUCT: Final = "struct nc_amst_stream_info"
_FORMATS: Final = {"int": "i", "uint32_t": "I", "uint64_t": "Q", "char[16]": "16s"}
_STATE, _MOVER, _ECN, _APP_LIMITED, _CONGESTION = map(
    StreamStatistics._fields.index, ("state", "mover", "ecn", "app_limited", "congestion")
)


@functools.cache
def _layout() -> tuple[struct.Struct, itemgetter[Any]]:
    """Return the struct's layout as compiled, and what puts its fields in the record's order."""
    ffi = native().ffi
    fields, text = ffi.typeof(_STRUCT).fields, "="
    for _, field in fields:
        text += f"{field.offset - struct.calcsize(text)}x{_FORMATS[field.type.cname]}"
    names = ["epoch" if name == "epoch_sent" else name for name, _ in fields]
    layout = struct.Struct(f"{text}{ffi.sizeof(_STRUCT) - struct.calcsize(text)}x")
    return layout, itemgetter(*map(names.index, StreamStatistics._fields))


def read_streams(link: Pointer, most: int) -> list[StreamStatistics]:
    """Return the statistics of up to *most* streams of a running *link*."""
    ffi, (layout, in_order) = native().ffi, _layout()
    found, count = ffi.new(f"{_STRUCT}[]", most), ffi.new("size_t *")
    native().lib.nc_amst_link_streams(link, found, most, count)
    streams = []
    for row in layout.iter_unpack(ffi.buffer(found, min(count[0], most) * layout.size)):
        values = list(in_order(row))
        values[_STATE] = _STREAM_STATES[values[_STATE]]
        values[_MOVER] = _TRANSPORTS[values[_MOVER]]
        values[_ECN], values[_APP_LIMITED] = bool(values[_ECN]), bool(values[_APP_LIMITED])
        values[_CONGESTION] = values[_CONGESTION].partition(b"\0")[0].decode(errors="replace")
        streams.append(tuple.__new__(StreamStatistics, values))
    return streams
