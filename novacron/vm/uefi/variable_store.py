"""Reads and writes the file in which OVMF keeps UEFI variables. Pure.

The file is a firmware volume: a header, the variables as a log, and room in which OVMF compacts that
log. A guest can write it, so no size in it is trusted.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final
from uuid import UUID

from novacron.record import Record

_VOLUME: Final = struct.Struct("<40x4s4xH")  # signature, length of this header
_STORE: Final = struct.Struct("<16sI8x")  # format, size including this header
_VARIABLE: Final = struct.Struct("<HBxI28sII16s")
_AUTHENTICATED_STORE: Final = UUID("aaf32c78-947b-439a-a180-2e144ec37792").bytes_le
_START: Final = 0x55AA
_ADDED, _BEING_REPLACED, _UNWRITTEN = 0x3F, 0x3E, 0xFF
_ERASED: Final = b"\xff"

Name = tuple[UUID, str]
"""The vendor, and the name that it gave a variable."""


class VariableStoreError(ValueError):
    """The bytes are no variable store, or the variables do not fit into it."""


class Variable(Record):
    attributes: int
    authentication: bytes  # a counter, the time stamp of the last signed update, a key's index
    data: bytes


def read_variables(content: bytes) -> dict[Name, Variable]:
    """Return the variables that the firmware would see. Raises VariableStoreError."""
    offset, end = _log_bounds(content)
    found: dict[int, dict[Name, Variable]] = {_BEING_REPLACED: {}, _ADDED: {}}
    while offset + _VARIABLE.size <= end:
        start, state, attributes, authentication, name_bytes, data_bytes, vendor = (
            _VARIABLE.unpack_from(content, offset)
        )
        if start != _START:
            break
        if state == _UNWRITTEN:
            name_bytes = data_bytes = 0  # The guest lost power while this header was written.
        name_at = offset + _VARIABLE.size
        data_at = name_at + name_bytes
        offset = _aligned(data_at + data_bytes)
        if state in found:
            if data_at + data_bytes > end or name_bytes % 2:
                raise VariableStoreError("a variable has an impossible size")
            name = content[name_at:data_at].decode("utf-16-le", "surrogatepass").removesuffix("\0")
            found[state][UUID(bytes_le=vendor), name] = Variable(
                attributes, authentication, content[data_at : data_at + data_bytes]
            )
    # An old value counts until its successor is complete.
    return found[_BEING_REPLACED] | found[_ADDED]


def with_variables(template: bytes, variables: Iterable[tuple[Name, Variable]]) -> bytes:
    """Return *template* with *variables* in place of its own. Raises VariableStoreError."""
    start, end = _log_bounds(template)
    log = bytearray()
    for (vendor, text), one in variables:
        name = f"{text}\0".encode("utf-16-le", "surrogatepass")
        sizes = len(name), len(one.data)
        log += _VARIABLE.pack(
            _START, _ADDED, one.attributes, one.authentication, *sizes, vendor.bytes_le
        )
        log += name + one.data
        log = log.ljust(_aligned(len(log)), _ERASED)
    if len(log) > end - start:
        raise VariableStoreError(f"they need {len(log)} bytes, and the store has {end - start}")
    return template[:start] + log.ljust(end - start, _ERASED) + template[end:]


def _log_bounds(content: bytes) -> tuple[int, int]:
    try:
        signature, store_at = _VOLUME.unpack_from(content)
        store_format, size = _STORE.unpack_from(content, store_at)
    except struct.error:
        raise VariableStoreError("the file is cut short") from None
    if (signature, store_format) != (b"_FVH", _AUTHENTICATED_STORE):
        raise VariableStoreError("the file is not a variable store of OVMF")
    if not _STORE.size <= size <= len(content) - store_at:
        raise VariableStoreError("the file is cut short")
    return _aligned(store_at + _STORE.size), store_at + size


def _aligned(offset: int) -> int:
    return -(-offset // 4) * 4
