"""Makes UEFI boot entries independent of the controller that their disk was on. Pure.

An entry names its loader by a device path. The firmware's menu and the UEFI shell write the whole
path, from the PCI root down, whereas efibootmgr and Windows begin at the partition, which the
firmware then looks for on every disk.
"""

from __future__ import annotations

import re
import struct
from typing import Final

from novacron.record import Record
from novacron.vm.uefi.keys import GLOBAL, Variables
from novacron.vm.uefi.variable_store import Name, Variable

_OPTION: Final = struct.Struct("<IH")  # attributes, the length of its device paths
_NODE: Final = struct.Struct("<BBH")  # type, subtype, length including this header
_ACTIVE: Final = 1
_HARDWARE, _ACPI, _END = 1, 2, 0x7F
_PARTITION, _CDROM, _FILE = (4, 1), (4, 2), (4, 4)
_PARTITION_BYTES: Final = 42  # The last one is the kind of its signature, or 0 without any.
_NO_DISK: Final = frozenset({(1, 4), (3, 11)})
"""A vendor's device, such as virtio-fs, and a MAC address, which leads to iSCSI."""
_DESCRIPTION_CHARACTERS: Final = 40


class Shortened(Record):
    variables: dict[Name, Variable]
    dead: list[str]
    """The entries in the boot order that cannot lead to their loader here. From the guest."""


class _DeadEntryError(ValueError):
    pass


def shortened(variables: Variables) -> Shortened:
    """Return *variables* with each boot entry beginning at its partition, or else at its file."""
    result, dead = dict(variables), []
    order = variables[GLOBAL, "BootOrder"].data if (GLOBAL, "BootOrder") in variables else b""
    tried = {
        f"Boot{number:04X}" for (number,) in struct.iter_unpack("<H", order[: len(order) & ~1])
    }
    for (vendor, name), variable in variables.items():
        if vendor != GLOBAL or not re.fullmatch("Boot[0-9A-F]{4}", name):
            continue
        try:
            result[vendor, name] = variable._replace(data=_shortened_option(variable.data))
        except _DeadEntryError as exc:
            if name in tried and variable.data[:1] and variable.data[0] & _ACTIVE:
                dead.append(f"{name} {exc}".strip())
    return Shortened(result, dead)


def _shortened_option(option: bytes) -> bytes:
    """Raises _DeadEntryError, whose text is the entry's description."""
    ends = (at for at in range(_OPTION.size, len(option) - 1, 2) if option[at : at + 2] == b"\0\0")
    if (end := next(ends, None)) is None:
        raise _DeadEntryError
    attributes, length = _OPTION.unpack_from(option)
    paths = option[end + 2 : end + 2 + length]
    skipped = _bytes_before_medium(paths) if len(paths) == length else None
    if skipped is None:
        description = option[_OPTION.size : end].decode("utf-16-le", "replace")
        shown = "".join(one if one.isprintable() else "?" for one in description)
        raise _DeadEntryError(shown[:_DESCRIPTION_CHARACTERS])
    header = _OPTION.pack(attributes, length - skipped) + option[_OPTION.size : end + 2]
    return header + option[end + 2 + skipped :]


def _bytes_before_medium(paths: bytes) -> int | None:
    """Return how much of the first path only names hardware, or None if it cannot do without."""
    starts: dict[tuple[int, int], int] = {}
    offset, is_signed = 0, False
    while True:
        if offset + _NODE.size > len(paths):
            return None
        kind, subtype, length = _NODE.unpack_from(paths, offset)
        if not _NODE.size <= length <= len(paths) - offset:
            return None
        if kind == _END:
            break
        if (kind, subtype) == _PARTITION and _PARTITION not in starts:
            is_signed = length == _PARTITION_BYTES and paths[offset + length - 1] != 0
        starts.setdefault((kind, subtype), offset)
        offset += length
    # The firmware itself renews the entries of whole devices, and an installer's ISO is not needed.
    names_loader = _CDROM not in starts and (_PARTITION in starts or _FILE in starts)
    if paths[0] not in (_HARDWARE, _ACPI) or not names_loader:
        return 0
    if _NO_DISK & starts.keys():
        return None
    return starts[_PARTITION] if is_signed else starts.get(_FILE)
