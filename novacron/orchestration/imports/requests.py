"""Request models for importing VMs."""

from typing import Self

from pydantic import Field, model_validator

from novacron.orchestration.frame.requests import (
    DataBytes,
    FullName,
    Reference,
    Request,
    TargetProject,
)
from novacron.units import MIB
from novacron.vm.foreign.variables_file import MAX_ENCODED_CHARACTERS
from novacron.vm.settings import FULL_NAME_PATTERN, SETTINGS
from novacron.vm.spec import MAX_NICS

_NETWORK = FULL_NAME_PATTERN.strip("^$")


class ImportOptions(Request):
    name: FullName | None = Field(None, description="The VM's name. Null: its original name.")
    pool: Reference = Field(
        "local",
        description="Storage pool for the VM's disks and images. If omitted, those of an export return to their former pools.",
    )
    networks: str | None = Field(
        None,
        pattern=rf"^{_NETWORK}(,{_NETWORK}){{0,{MAX_NICS - 1}}}$",
        description=f"A network for each NIC of a foreign VM, up to {MAX_NICS}, separated by commas. Null: the default network, for the first NIC.",
    )
    cpus: int | None = Field(
        None, description="Overrides a foreign VM's vCPUs.", **SETTINGS["cpus"].setting.limits
    )
    memory_bytes: int | None = Field(
        None,
        description="Overrides a foreign VM's memory.",
        **SETTINGS["memory_bytes"].setting.limits,
    )
    project: TargetProject = None


class PlanImport(ImportOptions):
    """A VM of another hypervisor."""

    descriptor: str = Field(
        max_length=MIB,
        description="An OVF, a .vmx file, a libvirt domain's XML, a Proxmox VM configuration, or an export's machine.json.",
    )
    uefi_variables: str = Field(
        "",
        max_length=MAX_ENCODED_CHARACTERS,
        description="The raw content of the plan's `uefi_variables_file`, compressed with zlib, in base64. It decides about Secure Boot.",
    )


class SendVm(ImportOptions):
    """Upload the archive of an exported VM."""

    size: int = Field(0, ge=0, lt=2**63, description="Size of the archive, in bytes; 0: unknown.")
    data_bytes: DataBytes = None
    foreign: bool = Field(
        False,
        description="The archive is an OVA, or a tar of a .vmx, libvirt .xml or Proxmox .conf file and its disks. It may be compressed, or a zip.",
    )

    @model_validator(mode="after")
    def _check_overrides(self) -> Self:
        if not self.foreign and (self.networks or self.cpus or self.memory_bytes):
            raise ValueError("networks, cpus and memory_bytes require foreign")
        return self
