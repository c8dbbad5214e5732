"""A guest in one sector: it reads its disk's first MiB through the BIOS, and says so on the console.

An emulated Linux takes seconds to boot, and varies by more than a live restore adds.
"""

from __future__ import annotations

HAS_READ = b"read 1 MiB"

_CODE = bytes.fromhex(
    "31c0"  # 7c00  xor ax, ax
    "8ed8"  # 7c02  mov ds, ax
    "b92000"  # 7c04  mov cx, 32
    "be407c"  # 7c07  mov si, 0x7c40      the disk address packet
    "b442"  # 7c0a  mov ah, 0x42        extended read; dl is still the boot drive
    "cd13"  # 7c0c  int 0x13
    "7212"  # 7c0e  jc 0x7c22
    "83440840"  # 7c10  add word [si+8], 64
    "e2f1"  # 7c14  loop 0x7c07
    "be507c"  # 7c16  mov si, 0x7c50      the text
    f"b9{len(HAS_READ):02x}00"  # 7c19  mov cx, its length
    "baf803"  # 7c1c  mov dx, 0x3f8       the serial port
    "fc"  # 7c1f  cld
    "f36e"  # 7c20  rep outsb
    "f4"  # 7c22  hlt
    "ebfd"  # 7c23  jmp 0x7c22
)
_PACKET = bytes.fromhex("1000 4000 0000 0010 0000000000000000")  # 64 sectors from 0, to 1000:0000

BOOT_SECTOR = (_CODE.ljust(0x40, b"\0") + _PACKET + HAS_READ).ljust(510, b"\0") + b"\x55\xaa"
