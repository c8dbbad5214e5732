"""The request fields that choose a VM's emulated hardware, and the defaults that they imply."""

from collections.abc import Collection
from typing import Any, Final, Self

from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, model_validator

from novacron.units import GIB
from novacron.vm.image_defaults import DEFAULT_FIELDS, ImageDefaults
from novacron.vm.settings import DiskBus, NicModel
from novacron.vm.spec import MAX_NICS

EVERY_DEVICE: Final = "*"
WINDOWS_DISK_BYTES: Final = 64 * GIB
_SECURE_BOOT: Final = {"chipset": "q35", "firmware": "uefi"}
_WINDOWS: Final = {
    **_SECURE_BOOT,
    "tpm": True,
    "disk_bus": "sata",
    "nic_model": "e1000e",
    "display": "vnc",
    "cpus": 2,
    "memory_bytes": 4 * GIB,
}
"""With Secure Boot and the disk size, the minimum for Windows 11."""


def implied_fields(given: dict[str, Any]) -> dict[str, Any]:
    """Return the defaults that follow from the *given* fields of a new VM."""
    implied: dict[str, Any] = {"chipset": "q35"} if given.get("pci_devices") else {}
    if given.get("os") == "windows":
        implied |= _WINDOWS
        implied["secure_boot"] = all(given.get(k, v) == v for k, v in _SECURE_BOOT.items())
        if given.get("iso") and not given.get("image"):
            implied["disk_bytes"] = WINDOWS_DISK_BYTES
    return implied | _SECURE_BOOT if given.get("secure_boot") else implied


class NewHardware(BaseModel):
    model_config = ConfigDict(defer_build=True)

    disk_bus: DiskBus = Field("virtio", description="Bus of the root disk.")
    nic_model: NicModel = Field("virtio", description="Model of the NICs that name none.")

    _chosen: frozenset[str] = PrivateAttr(frozenset())
    """What the caller has set of the fields that an image has defaults for. ``model_fields_set``
    also has the implied ones, and lacks those that an older node would reject."""
    _has_image_defaults: bool = PrivateAttr(False)

    # Not before: that would turn JSON into Python lists, which strict validation refuses as tuples.
    @model_validator(mode="after")
    def _add_implied_fields(self) -> Self:
        given = {name: getattr(self, name) for name in self.model_fields_set}
        self._chosen = DEFAULT_FIELDS & {name for name, one in given.items() if one is not None}
        fields = implied_fields(given) | given
        self.__dict__.update(fields)
        self.model_fields_set.update(fields)
        return self

    @property
    def open_fields(self) -> frozenset[str]:
        """The fields that are left to the image."""
        return DEFAULT_FIELDS - self._chosen

    @property
    def has_image_defaults(self) -> bool:
        return self._has_image_defaults

    def with_open_fields(self, names: Collection[str]) -> Self:
        """Return a request that was stored or rebuilt, with the :attr:`open_fields` that it had."""
        request = self.model_copy()
        request._chosen = DEFAULT_FIELDS.difference(names)
        return request

    def with_defaults(self, defaults: ImageDefaults) -> Self:
        """Return the request with its image's *defaults* where the caller has chosen nothing."""
        chosen = {name: getattr(self, name) for name in (*self._chosen, "pci_devices")}
        request = self.model_copy(update=defaults.around(chosen)).with_open_fields(())
        request._has_image_defaults = True
        return request

    def as_chosen(self) -> Self:
        """Return the request for a node that knows the defaults of images, and must tell them apart."""
        request = self.model_copy()
        if getattr(self, "image", None):
            request.model_fields_set.difference_update(self.open_fields)
            request.model_fields_set.update(self._chosen)
        return request


class ChangedHardware(BaseModel):
    model_config = ConfigDict(defer_build=True)

    disk_buses: dict[str, DiskBus] | None = Field(
        None, max_length=32, description="For a stopped VM: new buses, by disk name or `*` for all."
    )
    nic_models: dict[str, NicModel] | None = Field(
        None,
        max_length=MAX_NICS + 1,
        description="For a stopped VM: new models, by NIC name (net0) or `*` for all.",
    )
