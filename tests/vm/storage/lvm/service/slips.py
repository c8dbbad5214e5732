"""What an operator may do to a pool's LUN by mistake, and the group of an earlier release."""

from __future__ import annotations

import os
import struct
import zlib

from novacron.units import MIB
from novacron.vm.storage.lvm.service import physical_volume, tags
from tests.vm.storage.lvm.service.hosts import San


def _write(device: str, offset: int, data: bytes) -> None:
    with open(device, "r+b", 0) as opened:
        opened.seek(offset, os.SEEK_END if offset < 0 else os.SEEK_SET)
        opened.write(data)
        os.fsync(opened.fileno())


def zero_start(device: str) -> None:
    _write(device, 0, bytes(MIB))


def write_gpt(device: str) -> None:
    """An empty table at both ends of a device with sectors of 512 bytes."""
    with open(device, "rb") as opened:
        last = opened.seek(0, os.SEEK_END) // 512 - 1
    entries = bytes(128 * 128)

    def header(own: int, other: int, table: int) -> bytes:
        numbers = own, other, 34, last - 33, b"g" * 16, table, 128, 128, zlib.crc32(entries)
        start, rest = b"EFI PART\0\0\1\0\x5c\0\0\0", struct.pack("<4x4Q16sQIII", *numbers)
        stated = zlib.crc32(start + bytes(4) + rest).to_bytes(4, "little")
        return (start + stated + rest).ljust(512, b"\0")

    protective = struct.pack("<446x4xB3xII48x", 0xEE, 1, min(last, 2**32 - 1)) + b"\x55\xaa"
    _write(device, 0, protective + header(1, last, 2) + entries)
    _write(device, -33 * 512, entries + header(last, 1, last - 32))


async def make_group_with_one_area(san: San, **labels: str) -> str:
    """Make a group as release 290191266 did, and return its UUID."""
    host = san.hosts[0]
    uuid = f"--uuid={physical_volume.new_uuid()}"
    layout = "--metadatasize=127m", "--dataalignment=4m"
    san.lvm("pvcreate", uuid, "--norestorefile", *layout, host.device)
    stored = (f"--addtag={tag}" for tag in (tags.OURS, *tags.encode(labels)))
    san.lvm("vgcreate", "--physicalextentsize=4m", *stored, "novacron_earlier", host.device)
    group = (await host.client().inspect(host.device)).group
    assert group is not None
    return group
