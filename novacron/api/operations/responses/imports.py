"""Response records of VM imports."""

from pydantic import Field

from novacron.api.operations.responses.response import Response


class ImportedDisk(Response):
    """A disk of a VM to import. The first is the boot disk."""

    name: str
    bus: str
    source: str = Field(description="The disk's name in the descriptor.")
    files: list[str] = Field(description="The files to upload for it; none for a blank disk.")
    size_bytes: int = Field(0, description="As the descriptor declares it; 0 if it does not.")
    format: str = Field("", description="As the descriptor declares it; empty if it does not.")


class ImportedNic(Response):
    """A NIC of a VM to import."""

    network: str
    model: str
    mac: str = Field(description="The import replaces an address that is in use.")
    source: str = Field("", description="The NIC and its network in the descriptor; empty if new.")


class ImportPlan(Response):
    """The VM that an import would create."""

    name: str
    cpus: int
    memory_bytes: int
    firmware: str
    chipset: str
    os: str
    secure_boot: bool
    tpm: bool
    clock: str = Field(
        "", description="The hardware clock: utc, or local for the host's time zone."
    )
    boot_order: list[str] = Field([], description="The disks and NICs (net0) to boot from.")
    disks: list[ImportedDisk]
    nics: list[ImportedNic]
    not_carried_over: list[str] = Field(description="What the import omits or replaces.")
