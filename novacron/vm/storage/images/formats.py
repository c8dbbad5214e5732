"""Detects an image file's format from its content, never its name, and rejects unusable files."""

from __future__ import annotations

import struct
from typing import BinaryIO, Literal

from novacron.record import Record
from novacron.units import GIB, KIB
from novacron.vm.errors import VmInvalidError

Kind = Literal["disk", "iso", "boot"]
Format = Literal["qcow2", "raw"]

SECTOR_BYTES = 512
DATA_FILE_FLAG = 4  # one of qcow2's incompatible feature bits
MAX_DISK_BYTES = 64 * 1024 * GIB
HEAD_BYTES = 64 * KIB + SECTOR_BYTES
ISO_DESCRIPTOR_OFFSET = 32 * KIB
ISO_PADDING_BYTES = 150 * 2 * KIB  # what some CD writers put after the last file

FOREIGN_DISKS = (
    # offset, magic, description, qemu-img format name
    (0, b"KDMV", "a VMware disk (VMDK)", "vmdk"),
    (0, b"COWD", "a VMware disk (VMDK)", "vmdk"),
    (0, b"# Disk DescriptorFile", "a VMware disk descriptor (VMDK)", "vmdk"),
    (0x40, b"\x7f\x10\xda\xbe", "a VirtualBox disk (VDI)", "vdi"),
    (0, b"vhdxfile", "a Hyper-V disk (VHDX)", "vhdx"),
    (0, b"conectix", "a Hyper-V disk (VHD)", "vpc"),
    (0, b"QED\0", "a disk in QEMU's old format QED", "qed"),
    (0, b"WithoutFreeSpace", "a Parallels disk", "parallels"),
    (0, b"WithouFreSpacExt", "a Parallels disk", "parallels"),
)
COMPRESSION_FORMATS = (
    (b"\x1f\x8b", "gzip", "gunzip"),
    (b"\xfd7zXZ\0", "xz", "unxz"),
    (b"\x28\xb5\x2f\xfd", "zstd", "unzstd"),
    (b"\x50\x2a\x4d\x18", "zstd", "unzstd"),  # as pzstd writes it
    (b"BZh", "bzip2", "bunzip2"),
    (b"\x04\x22\x4d\x18", "lz4", "unlz4"),
    (b"PK\x03\x04", "zip", "unzip"),
    (b"7z\xbc\xaf\x27\x1c", "7-Zip", "7z x"),
    (b"Rar!", "RAR", "unrar x"),
)
FILE_SYSTEMS = (
    (0x438, b"\x53\xef", "ext4"),
    (0, b"XFSB", "XFS"),
    (0x10040, b"_BHRfS_M", "Btrfs"),
    (512, b"LABELONE", "LVM"),
    (0, b"LABELONE", "LVM"),
    (0, b"hsqs", "SquashFS"),
    (0, b"LUKS\xba\xbe", "LUKS"),
    (0xFF6, b"SWAPSPACE2", "swap"),
    (3, b"NTFS    ", "NTFS"),
    (3, b"EXFAT   ", "exFAT"),
    (0x36, b"FAT", "FAT"),
    (0x52, b"FAT32", "FAT"),
    (0x400, b"\x10\x20\xf5\xf2", "F2FS"),
)


class ImageFormat(Record):
    kind: Kind
    format: Format
    size_bytes: int  # of the disk in the image


def detect_format(
    file: BinaryIO, size: int, name: str, expected_kind: Kind | None = None
) -> ImageFormat:
    """Detect the format of an image *file* of *size* bytes; *name* appears in errors.

    With *expected_kind* ``boot`` (kernel or initrd), any content is accepted. With ``disk``, a raw
    file needs no known signature, as some systems have none. Raises VmInvalidError.
    """
    head = _read_head(file, size, name)
    if expected_kind == "boot":
        _reject_html_page(head, name)
        return ImageFormat("boot", "raw", size)
    if head.startswith(b"QFI\xfb"):
        found = ImageFormat("disk", "qcow2", _qcow2_size(head, size, name))
    elif is_iso(head):
        _reject_truncated_iso(head, size, name)
        found = ImageFormat("iso", "raw", size)
    else:
        _reject_unsupported_image_format(file, head, size, name)
        _check_raw(file, head, size, name, force=expected_kind == "disk")
        found = ImageFormat("disk", "raw", -(-size // SECTOR_BYTES) * SECTOR_BYTES)
    if expected_kind not in (None, found.kind):
        titles = {"iso": "an ISO image", "disk": "a disk image"}
        raise import_error(
            name,
            f"the file is {titles[found.kind]}, not {titles[str(expected_kind)]}",
            f"import it as {found.kind}",
        )
    if found.size_bytes > MAX_DISK_BYTES:
        raise import_error(
            name,
            f"the virtual size of {found.size_bytes} bytes exceeds the limit of {MAX_DISK_BYTES}",
            "check the source of the file",
        )
    return found


def check_declared_raw(file: BinaryIO, size: int, name: str) -> None:
    """Raise VmInvalidError if a disk that is known to be raw is truncated. It may hold anything."""
    head = _read_head(file, size, name)
    if is_iso(head):
        _reject_truncated_iso(head, size, name)
    else:
        _check_raw(file, head, size, name, force=True)


def _read_head(file: BinaryIO, size: int, name: str) -> bytes:
    if size == 0:
        raise import_error(name, "the file is empty", "check the source, then copy the file again")
    file.seek(0)
    return file.read(HEAD_BYTES)


def is_iso(head: bytes) -> bool:
    return head.startswith(b"CD001", ISO_DESCRIPTOR_OFFSET + 1)


def packing_of(head: bytes) -> str:
    """Return the supported compression or archive format of a file that starts so, or ""."""
    for magic, title, _ in COMPRESSION_FORMATS:
        if head.startswith(magic) and title not in ("7-Zip", "RAR"):
            return title
    return "tar" if head[257:262] == b"ustar" else ""


def is_vendor_format(head: bytes) -> bool:
    """Return whether a file's start shows that it must be unpacked or converted."""
    return bool(packing_of(head)) or any(head.startswith(one[1], one[0]) for one in FOREIGN_DISKS)


def import_error(name: str, why: str, remedy: str) -> VmInvalidError:
    return VmInvalidError(f"cannot import {name}", why=why, remedy=remedy)


def truncated_image_error(name: str, why: str) -> VmInvalidError:
    remedy = "copy or download the file again, and verify its SHA-256"
    return import_error(name, f"the file is truncated: {why}", remedy)


def delta_disk_error(name: str) -> VmInvalidError:
    why = "the disk is a snapshot that refers to a parent disk outside the import"
    return import_error(name, why, "merge the snapshots or clone the disk, and import the result")


def _qcow2_size(head: bytes, size: int, name: str) -> int:
    """Validate an imported qcow2 file's header and return its virtual disk size."""
    if len(head) < 72:
        raise truncated_image_error(name, f"only {size} bytes")
    fields = struct.unpack(">4xIQIIQIIQQIIQ", head[:72])
    version, backing, backing_length, cluster_bits, virtual, encryption = fields[:6]
    l1_offset, refcounts_offset = fields[7:9]
    convert_command = f"qemu-img convert -O qcow2 {name} standalone.qcow2"
    if version not in (2, 3):
        raise import_error(
            name, f"unsupported qcow version {version}", f"convert it: {convert_command}"
        )
    if backing and backing_length:  # A live merge leaves an empty name, which QEMU takes for none.
        backing_name = head[backing : backing + min(backing_length, 1023)].decode(errors="replace")
        raise import_error(
            name,
            f"the image is an overlay of the backing file {backing_name}",
            f"flatten it on the host that has both files: {convert_command}",
        )
    if encryption:
        raise import_error(name, "the image is encrypted", "decrypt the image first")
    features = _incompatible_features(head)
    if features & DATA_FILE_FLAG:
        raise import_error(
            name, "the image uses an external data file", f"convert it: {convert_command}"
        )
    if features & 2:
        raise import_error(
            name, "the image is marked corrupt", "copy it again, or run `qemu-img check -r all`"
        )
    if not 9 <= cluster_bits <= 21 or features >> 5:
        raise import_error(name, "unsupported qcow2 features", f"convert it: {convert_command}")
    if max(l1_offset, refcounts_offset) >= size:
        raise truncated_image_error(name, "the qcow2 tables start beyond the end of the file")
    return int(virtual)


def _incompatible_features(head: bytes) -> int:
    version = int.from_bytes(head[4:8], "big")
    return int.from_bytes(head[72:80], "big") if version == 3 and len(head) >= 80 else 0


def _reject_truncated_iso(head: bytes, size: int, name: str) -> None:
    blocks = int.from_bytes(head[ISO_DESCRIPTOR_OFFSET + 80 : ISO_DESCRIPTOR_OFFSET + 84], "little")
    whole = blocks * 2048
    if whole - ISO_PADDING_BYTES > size:
        raise truncated_image_error(name, f"only {size} of {whole} bytes")


def _reject_html_page(head: bytes, name: str) -> None:
    start = head[:1024].removeprefix(b"\xef\xbb\xbf").lstrip().lower()
    if start.startswith((b"<!doctype html", b"<html", b"<head", b"<?xml")):
        raise import_error(name, "the file is an HTML page", "use the direct link to the image")


def _reject_unsupported_image_format(file: BinaryIO, head: bytes, size: int, name: str) -> None:
    _reject_html_page(head, name)
    if head[:19] == b"version https://git" or _looks_like_text_file(head):
        raise import_error(
            name,
            "the file is text, not an image",
            "import the image itself"
            + (" (git lfs pull fetches it)" if b"git-lfs" in head else ""),
        )
    for magic, title, command in COMPRESSION_FORMATS:
        if head.startswith(magic):
            raise import_error(
                name,
                f"the file is compressed ({title})",
                f"extract it and import the result: {command} {name}",
            )
    if head[257:262] == b"ustar":
        raise import_error(
            name, "the file is a tar archive", f"extract it and import the result: tar xf {name}"
        )
    for offset, magic, title, format in FOREIGN_DISKS:
        if head[offset : offset + len(magic)] == magic:
            raise _image_needs_conversion_error(name, title, format)
    if size > SECTOR_BYTES:
        file.seek(size - SECTOR_BYTES)
        end = file.read(8)
        if end == b"conectix":
            raise _image_needs_conversion_error(name, "a Hyper-V disk (VHD)", "vpc")
        if end[:4] == b"koly":
            raise _image_needs_conversion_error(name, "an Apple disk image (DMG)", "dmg")
    if head[0x202:0x206] == b"HdrS" or head[:6] in (b"070701", b"070702") or head[:4] == b"\x7fELF":
        raise import_error(
            name,
            "the file is a Linux kernel or initrd, not a disk",
            "import it with --kind boot, or create a VM with --kernel FILE and --initrd FILE",
        )


def _image_needs_conversion_error(name: str, title: str, format: str) -> VmInvalidError:
    return import_error(
        name,
        f"the file is {title}",
        f"convert it: qemu-img convert -f {format} -O qcow2 {name} disk.qcow2",
    )


def _looks_like_text_file(head: bytes) -> bool:
    start = head[:4096]
    if start[:2] in (b"\xff\xfe", b"\xfe\xff"):
        return True
    if any(byte < 32 and byte not in b"\t\n\r\f\x1b" for byte in start):
        return False
    try:
        start.decode()
    except UnicodeDecodeError as exc:
        return exc.start > len(start) - 4  # a truncated multi-byte character
    return True


def _check_raw(file: BinaryIO, head: bytes, size: int, name: str, *, force: bool) -> None:
    """Raise VmInvalidError if a raw file is truncated or does not look like a disk."""
    recognized = False
    # A file system's boot sector has the same signature, but text in place of partitions.
    if head[510:512] == b"\x55\xaa" and b"FAT" not in head[:0x55] and head[3:7] != b"NTFS":
        for index in range(4):
            entry = head[446 + 16 * index : 462 + 16 * index]
            kind, start, sectors = entry[4], *struct.unpack("<II", entry[8:16])
            if kind == 0 or entry[0] not in (0, 0x80):
                continue
            recognized = True
            # A GPT's protective partition is often larger than the disk.
            if kind != 0xEE and (start + sectors) * SECTOR_BYTES > size:
                raise truncated_image_error(name, f"partition {index + 1} extends beyond the end")
    for sector in (SECTOR_BYTES, 4096):
        if head[sector : sector + 8] == b"EFI PART":
            recognized = True
            last = (int.from_bytes(head[sector + 32 : sector + 40], "little") + 1) * sector
            if last > size:
                raise truncated_image_error(
                    name, f"the partition table needs {last} bytes, found {size}"
                )
    for offset, magic, title in FILE_SYSTEMS:
        if head[offset : offset + len(magic)] != magic:
            file.seek(offset)
            if offset < HEAD_BYTES or file.read(len(magic)) != magic:
                continue
        recognized = True
        if title in ("ext4", "XFS") and (whole := _read_superblock_fs_size(head, title)) > size:
            raise truncated_image_error(name, f"the file system needs {whole} bytes, found {size}")
        break
    if not recognized and not force:
        raise import_error(
            name,
            "no partition table or file system found",
            "check the source of the file, or import it anyway with --kind disk",
        )


SUPERBLOCK_END_BYTES = 2048


def _read_superblock_fs_size(head: bytes, title: str) -> int:
    if len(head) < SUPERBLOCK_END_BYTES:
        return SUPERBLOCK_END_BYTES
    if title == "XFS":
        block, blocks = struct.unpack_from(">IQ", head, 4)
        return int(block * blocks)
    blocks, shift = struct.unpack_from("<I", head, 0x404)[0], head[0x418]
    return int(blocks << (10 + min(shift, 6)))
