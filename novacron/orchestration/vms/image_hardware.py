"""What a VM takes from an image that was created from another VM, beside the request's defaults."""

from __future__ import annotations

import trio

from novacron.vm.devices.nic_places import check_layout
from novacron.vm.devices.registry import validate_devices
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.images.trailer import variables_offset
from novacron.vm.storage.pools import Pools


async def variables_from(pools: Pools, image: Image | None, vm: Vm) -> bytes | None:
    """Return the UEFI variables with which *vm* boots *image*, if that has any. Raises VmError."""
    if vm.firmware != "uefi" or not (image and image.defaults and image.variables_bytes):
        return None
    content = await driver_for(pools, image.pool).read_range(
        image_file(image), variables_offset(image), image.variables_bytes
    )
    keeps_keys = vm.secure_boot and image.defaults.secure_boot

    def convert() -> bytes:
        from novacron.vm.uefi.inherited import for_vm

        return for_vm(content, image.name, secure_boot=vm.secure_boot, keeps_keys=keeps_keys)

    return await trio.to_thread.run_sync(convert)


def check_image_hardware(image: Image) -> None:
    """Raise VmInvalidError if no VM could have the hardware in *image*. Anyone can write such a file."""
    if (defaults := image.defaults) is None:
        return
    vm = Vm(name="new", **defaults.model_dump(exclude={"disk_bus", "nic_model"}))
    try:
        validate_devices(vm)
        if layout := image.pci_layout:  # It takes effect in any VM with its chipset.
            check_layout(vm.model_copy(update={"chipset": layout.chipset, "pci_layout": layout}))
    except VmInvalidError as exc:
        raise VmInvalidError(
            f"cannot import {image.name}",
            why=f"the VM's hardware at the end of the file is impossible: {exc.why or exc.what}",
            remedy="remove the hardware with `qemu-img convert -O qcow2`",
        ) from exc


def check_rebuild_boots(vm: Vm, image: Image | None) -> None:
    """Raise VmConflictError if *vm*, which keeps its hardware, has the wrong firmware for *image*."""
    if image and image.defaults and image.defaults.firmware != vm.firmware:
        needed = image.defaults.firmware
        raise VmConflictError(
            f"cannot rebuild {vm.name} from {image.name}",
            why=f"the image boots with {needed.upper()}, and the VM has {vm.firmware.upper()}",
            remedy=f"change the VM first with `novacron vm firmware {vm.name} --{needed}`, or create a new VM",
        )


def notes_on_hardware(vm: Vm, image: Image | None) -> list[str]:
    """Name the hardware of *vm* for which the guest in *image* was not set up."""
    if image is None or (defaults := image.defaults) is None or (root := vm.root_disk()) is None:
        return []
    actual = {
        "firmware": vm.firmware,
        "secure_boot": vm.secure_boot,
        "tpm": vm.tpm,
        "chipset": vm.chipset,
        "os": vm.os,
        "disk_bus": root.bus,
        "nic_model": vm.nics[0].model if vm.nics else defaults.nic_model,
    }
    differing = [
        _describe(name, getattr(defaults, name))
        for name, value in actual.items()
        if value != getattr(defaults, name)
    ]
    if image.pci_layout and image.pci_layout != vm.pci_layout:
        differing.append("its NICs at other PCI addresses")
    if not differing:
        return []
    return [f"unlike this VM, the guest in {image.name} was set up with {', '.join(differing)}"]


def _describe(name: str, value: object) -> str:
    option = name.replace("_", "-")
    if name == "firmware":
        return f"--{value}"
    return (
        f"--{'' if value else 'no-'}{option}" if isinstance(value, bool) else f"--{option} {value}"
    )
