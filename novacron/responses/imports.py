"""Responses of VM imports."""

from typing import Annotated, NotRequired, TypedDict


class ImportedDisk(TypedDict):
    """A disk of a VM to import. The first is the boot disk."""

    name: str
    bus: str
    source: Annotated[str, "The disk's name in the descriptor."]
    files: Annotated[list[str], "The files to upload for it; none for a blank disk."]
    size_bytes: NotRequired[Annotated[int, "As the descriptor declares it; 0 if it does not."]]
    format: NotRequired[Annotated[str, "As the descriptor declares it; empty if it does not."]]
    serial: NotRequired[Annotated[str, "The serial number that the guest will see."]]


class ImportedNic(TypedDict):
    """A NIC of a VM to import."""

    network: str
    model: str
    mac: Annotated[str, "The import replaces an address that is in use."]
    source: NotRequired[Annotated[str, "The NIC and its network in the descriptor; empty if new."]]
    guest_name: NotRequired[Annotated[str, "What udev will call it in a Linux guest."]]
    former_guest_name: NotRequired[Annotated[str, "What udev calls it now; empty if unknown."]]


class ImportPlan(TypedDict):
    """The VM that an import would create."""

    name: str
    cpus: int
    memory_bytes: int
    firmware: str
    chipset: str
    os: str
    secure_boot: bool
    tpm: bool
    clock: NotRequired[str]
    """The hardware clock: utc, or local for the host's time zone."""
    boot_order: NotRequired[Annotated[list[str], "The disks and NICs (net0) to boot from."]]
    disks: list[ImportedDisk]
    nics: list[ImportedNic]
    not_carried_over: Annotated[list[str], "What the import omits or replaces."]
    uefi_variables_file: NotRequired[str]
    """The file that keeps the VM's UEFI variables if it is uploaded too; absent if there is none."""
