"""The hardware that an image which was created from a VM gives to new VMs. Pure."""

from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal

from pydantic import Field

from novacron.files.stored import Stored
from novacron.vm.settings import SETTINGS, DiskBus, NicModel


def _limits_of(name: str) -> Any:
    return Field(**SETTINGS[name].setting.limits)


class ImageDefaults(Stored):
    """Each is a field of the request that creates a VM."""

    cpus: Annotated[int, _limits_of("cpus")]
    memory_bytes: Annotated[int, _limits_of("memory_bytes")]
    max_cpus: Annotated[int, _limits_of("max_cpus")]
    max_memory_bytes: Annotated[int, _limits_of("max_memory_bytes")]
    os: Literal["linux", "windows"]
    chipset: Literal["i440fx", "q35"]
    firmware: Literal["bios", "uefi"]
    secure_boot: bool
    tpm: bool
    disk_bus: DiskBus
    nic_model: NicModel
    display: Literal["none", "vnc"]
    hyperv: Literal["auto", "on", "off"]
    clock: Literal["auto", "utc", "local"]

    def around(self, chosen: Mapping[str, Any]) -> dict[str, Any]:
        """Return all fields: the *chosen* ones, what those need, and the defaults that still fit."""
        fields = dict(self)
        if chosen.get("pci_devices") or chosen.get("secure_boot"):
            fields["chipset"] = "q35"
        if chosen.get("secure_boot"):
            fields["firmware"] = "uefi"
        if chosen.get("firmware") == "bios" or chosen.get("chipset") == "i440fx":
            fields["secure_boot"] = False
        for size in ("cpus", "memory_bytes"):
            maximum = f"max_{size}"
            if chosen.get(size, fields[size]) > fields[maximum]:
                fields[maximum] = 0
            if chosen.get(maximum):
                fields[size] = min(fields[size], max(chosen[maximum], _SMALLEST[size]))
        return {name: chosen.get(name, value) for name, value in fields.items()}


DEFAULT_FIELDS: Final = frozenset(ImageDefaults.model_fields)
_SMALLEST: Final = {name: SETTINGS[name].setting.limits["ge"] for name in ("cpus", "memory_bytes")}
