"""The end of an image's file, which has the hardware and UEFI variables of the VM that it was.

They follow the qcow2 clusters, where QEMU never reads. So every copy of the image has them, and two
images with the same disk but other hardware differ in their SHA-256, by which nodes name images.
"""

from __future__ import annotations

import os
import struct
from pathlib import Path
from typing import Annotated, Final

from pydantic import Field, ValidationError

from novacron.files.stored import Stored
from novacron.units import KIB, MIB
from novacron.vm.image_defaults import ImageDefaults
from novacron.vm.pci_layout import PciLayout
from novacron.vm.spec import Image
from novacron.vm.storage.images.formats import SECTOR_BYTES, import_error

_MAGIC: Final = b"NovaCron image 1"
_FOOTER: Final = struct.Struct(">II16s")  # the lengths of the JSON and of the variables
_CLUSTER_BYTES: Final = 64 * KIB
MAX_JSON_BYTES: Final = 16 * KIB
MAX_VARIABLES_BYTES: Final = 4 * MIB


class Trailer(Stored):
    """Its fields are those of :class:`Image`."""

    source: Annotated[str, Field(pattern=r"^VM [ -~]{1,250}$")]
    """An upload may claim any, so it is short, and cannot pass for a URL."""
    defaults: ImageDefaults
    pci_layout: PciLayout | None = None
    variables_bytes: int = 0


def append(path: Path, trailer: Trailer, variables: bytes) -> int:
    """Add *trailer* to a qcow2 file with the usual clusters, and return the file's size. Blocks."""
    text = trailer.model_dump_json(exclude={"variables_bytes"}).encode()
    content = text + variables + _FOOTER.pack(len(text), len(variables), _MAGIC)
    with open(path, "r+b") as file:
        # The file may end inside its last cluster, whose rest must stay zeros.
        end = file.seek(0, os.SEEK_END)
        file.seek(end + -end % _CLUSTER_BYTES + -len(content) % SECTOR_BYTES)
        file.write(content)
        return file.tell()


def read(path: Path, name: str) -> Trailer | None:
    """Return the trailer of a qcow2 file, if it has one. Blocks. Raises VmInvalidError."""
    with open(path, "rb") as file:
        end = file.seek(-_FOOTER.size, os.SEEK_END)
        text_bytes, variables_bytes, magic = _FOOTER.unpack(file.read())
        if magic != _MAGIC:
            return None
        start, text = end - variables_bytes - text_bytes, b""
        if start >= 0 and text_bytes <= MAX_JSON_BYTES and variables_bytes <= MAX_VARIABLES_BYTES:
            text = os.pread(file.fileno(), text_bytes, start)
    try:
        trailer = Trailer.model_validate_json(text)
    except ValidationError:
        raise import_error(
            name,
            "the VM's hardware at the end of the file is corrupt, or from a later release",
            "upgrade this node, or remove the hardware with `qemu-img convert -O qcow2`",
        ) from None
    return trailer.model_copy(update={"variables_bytes": variables_bytes})


def variables_offset(image: Image) -> int:
    return image.file_bytes - _FOOTER.size - image.variables_bytes
