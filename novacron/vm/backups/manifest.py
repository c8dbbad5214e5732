"""A backup's manifest: all that an empty cluster needs beside the disks and images."""

from __future__ import annotations

from typing import Any, Final

from novacron.stored import Stored
from novacron.vm.archive import ImageOrigin
from novacron.vm.spec import Vm

FORMAT: Final = 1


class MediaFile(ImageOrigin):
    file: str
    sha256: str


class Manifest(Stored):
    format: int = FORMAT
    vm: Vm
    disks: dict[str, list[str]]
    """By disk name: the full copy, then its increments."""
    media: dict[str, MediaFile]
    """ISOs, kernel and initrd, by their names in an export."""
    state: dict[str, str]
    """State files such as the UEFI variables, by name, in base64."""
    networks: list[dict[str, Any]]
    """The requests that create the VM's guest networks."""
