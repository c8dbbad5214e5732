"""Request models for images and CD-ROM drives."""

from typing import Annotated, Literal

from pydantic import Field

from novacron.orchestration.frame.requests import (
    Bytes,
    DataBytes,
    DiskImageReference,
    FullName,
    ImageReference,
    OfVm,
    Password,
    Reference,
    Request,
    TargetProject,
)
from novacron.vm.settings import SETTINGS
from novacron.vm.storage.images.names import CATALOG_NAME

Checksum = Annotated[
    str | None,
    Field(
        min_length=1,
        max_length=65536,
        description="SHA-256 or SHA-512 of the file before unpacking, a list that has it, or the list's URL. Overrides `sha256`.",
    ),
]


BootImage = Annotated[
    str, Field(max_length=400, pattern=r"^([A-Za-z0-9._-]+(@[A-Za-z0-9._-]+)?)?$")
]
"""An ``ImageReference``, or empty for no image."""


class RebuildVm(OfVm):
    """The image and the cloud-init data of a VM's new root disk; null keeps what the VM has."""

    image: DiskImageReference | None = Field(
        None,
        description="Disk image to clone the root disk from, or a catalog name such as debian/13. Null: the VM's present image.",
    )
    disk_bytes: Bytes | None = Field(
        None,
        description="Size of the root disk, in bytes. Null: its present size, or the image's if that is larger.",
    )
    kernel: BootImage | None = Field(
        None,
        description="Kernel to boot directly: an image of kind boot. Empty: none. Null: unchanged.",
    )
    initrd: BootImage | None = Field(
        None, description="Initial RAM disk for the kernel. Empty: none. Null: unchanged."
    )
    append: str | None = Field(
        None,
        description="The kernel's command line. Empty: console=ttyS0. Null: unchanged.",
        **SETTINGS["append"].setting.limits,
    )
    ssh_keys: tuple[Annotated[str, Field(max_length=16384)], ...] | None = Field(
        None, max_length=64, description="SSH public keys; replaces the list. Null: unchanged."
    )
    user_data: str | None = Field(
        None, max_length=512 * 1024, description="User data for cloud-init. Null: unchanged."
    )
    password: Password = None
    force: bool = Field(
        False,
        description="Rebuild the VM even if it is running: it is shut down, and started again.",
    )
    timeout: float = Field(
        60.0,
        ge=0,
        le=3600,
        description="Seconds the guest has to shut down before it is powered off.",
    )


class CreateImage(OfVm):
    """An image to create from a disk of a VM."""

    name: FullName = Field(description="The image's name.")
    snapshot: Reference | None = Field(
        None, description="The snapshot to copy. Null: the VM as it is now."
    )
    disk: Reference | None = Field(
        None, description="The name of the disk to copy. Null: the one that the VM boots from."
    )
    pool: Reference = Field("local", description="Storage pool for the image.")


class SendImage(Request):
    """Upload an image."""

    name: FullName | None = Field(
        None, description="The image's name. Null: derived from the file."
    )
    kind: Literal["disk", "iso", "boot"] | None = Field(
        None, description="Image kind. Null: detected from the content."
    )
    file: str = Field("", max_length=255, description="Name of the uploaded file, for display.")
    sha256: str | None = Field(
        None, pattern="^[0-9a-fA-F]{64}$", description="SHA-256 that the image must have."
    )
    size: int = Field(0, ge=0, lt=2**63, description="Size of the file, in bytes; 0: unknown.")
    pool: Reference = Field("local", description="Storage pool for the image.")
    data_bytes: DataBytes = None
    checksum: Checksum = None
    project: TargetProject = None


class ListImages(Request):
    kind: Literal["disk", "iso", "boot"] | None = Field(None, description="Filter by image kind.")
    sha256: str | None = Field(
        None, pattern="^[0-9a-f]{64}$", description="Filter by image SHA-256."
    )


class OfImage(Request):
    image: Reference = Field(description="The image's name, id or id prefix.")


class OfClusterImage(Request):
    image: ImageReference = Field(
        description="The image's name, id or SHA-256; NAME@NODE if the name is ambiguous."
    )


class ImportImage(Request):
    """An image to download from a web server."""

    url: str = Field(
        pattern=rf"^https?://.+|^{CATALOG_NAME}$",
        max_length=4096,
        description="The image's http:// or https:// URL, or its name in the catalog.",
    )
    name: FullName | None = Field(None, description="The image's name. Null: the file's name.")
    kind: Literal["disk", "iso", "boot"] | None = Field(
        None, description="Image kind. Null: detected from the content."
    )
    sha256: str | None = Field(
        None, pattern="^[0-9a-fA-F]{64}$", description="SHA-256 that the image must have."
    )
    pool: Reference = Field("local", description="Storage pool for the image.")
    checksum: Checksum = None
    project: TargetProject = None


class ChangeCdrom(OfVm):
    drive: Reference = Field(description="The drive's name: cdrom, or cdrom2 to cdrom4.")
    iso: ImageReference | None = Field(None, description="An image of kind iso. Null: eject.")
