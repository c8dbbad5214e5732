"""Makes a disk that boots the test's guest.

A guest that is to fail over must have all its files in a shared pool, and QEMU cannot load a
kernel from Ceph. So the disk begins with a loader for Linux's 16-bit boot protocol.
"""

from __future__ import annotations

import struct
from typing import Final

SECTOR_BYTES: Final = 512
CHUNK_BYTES: Final = 0x8000
SETUP_ADDRESS: Final = 0x10000
COMMAND_LINE_OFFSET: Final = 0xE000
"""From the setup code, whose heap and stack end here."""
KERNEL_ADDRESS: Final = 0x100000
INITRD_ADDRESS: Final = 0x8000000
"""Above the memory into which the kernel unpacks itself."""
_BUFFER_ADDRESS: Final = 0x30000

_LOADER: Final = bytes.fromhex(
    "31c0 8ed8 8ec0 8ed0 bc007c bb407d"  # ds = es = ss = 0; sp = 0x7c00; bx = the table of parts
    "668b2f 8b7f04 83c306 85ff 743a"  # next part: ebp = its address, di = its chunks; 0 ends
    "6660 be007d b442 cd13 72fe"  # next chunk: int 0x13 reads it into the buffer
    "892e2a7d 66c1ed10 89e8 a22c7d 88262f7d"  # the destination's descriptor gets ebp
    "be107d b90040 b487 cd15 6661"  # int 0x15 copies the buffer there
    "668306087d40 6681c500800000"  # 64 sectors further, and 32 KiB
    "4f 75c8 ebb9"  # to the next chunk, or the next part
    "fa b80010 8ed8 8ec0 8ee0 8ee8 8ed0 bc00e0 ea00002010"  # enter the setup code at 0x1020:0
)


def boot_disk(kernel: bytes, initrd: bytes, command_line: str) -> bytes:
    """Return a raw disk image that boots the bzImage *kernel*."""
    setup_bytes = (kernel[0x1F1] + 1) * SECTOR_BYTES
    setup = bytearray(kernel[:setup_bytes].ljust(COMMAND_LINE_OFFSET, b"\0"))
    setup[0x210] = 0xFF  # type_of_loader: any other
    setup[0x211] |= 0x80  # loadflags: heap_end_ptr is valid
    struct.pack_into("<II", setup, 0x218, INITRD_ADDRESS, len(initrd))
    struct.pack_into("<H", setup, 0x224, COMMAND_LINE_OFFSET - 0x200)
    struct.pack_into("<I", setup, 0x228, SETUP_ADDRESS + COMMAND_LINE_OFFSET)
    parts = {
        SETUP_ADDRESS: _in_chunks(bytes(setup) + command_line.encode() + b"\0"),
        KERNEL_ADDRESS: _in_chunks(kernel[setup_bytes:]),
        INITRD_ADDRESS: _in_chunks(initrd),
    }
    read = struct.pack("<HHHHQ", 16, CHUNK_BYTES // SECTOR_BYTES, 0, _BUFFER_ADDRESS >> 4, 1)
    descriptors = bytes(16) + _descriptor(_BUFFER_ADDRESS) + _descriptor(0) + bytes(16)
    table = (struct.pack("<IH", at, len(part) // CHUNK_BYTES) for at, part in parts.items())
    sector = _LOADER.ljust(0x100, b"\0") + read + descriptors + b"".join(table)
    return sector.ljust(510, b"\0") + b"\x55\xaa" + b"".join(parts.values())


def _in_chunks(data: bytes) -> bytes:
    return data + bytes(-len(data) % CHUNK_BYTES)


def _descriptor(address: int) -> bytes:
    """Describe a writable segment of 64 KiB below 16 MiB."""
    return b"\xff\xff" + address.to_bytes(3, "little") + b"\x93\0\0"
