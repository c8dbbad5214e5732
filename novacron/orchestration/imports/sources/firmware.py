"""Turns the UEFI variables and the devices' state that a source gives into a VM's state files."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import variables_file
from novacron.vm.devices.registry import companion_devices
from novacron.vm.foreign.descriptor import UEFI
from novacron.vm.sources.model import Firmware
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools
from novacron.vm.uefi.imported import ImportedVariables


def convert(vm: Vm, firmware: Firmware, variables: ImportedVariables | None) -> dict[str, bytes]:
    """Return the state files of *vm* that the source's can fill, by ``UEFI`` or a device's setting."""
    found = {
        device.setting: device.imported_state(vm, firmware.device_states.get(device.setting, b""))
        for device in companion_devices(vm)
    }
    found[UEFI] = variables.content if variables else b""
    return {key: content for key, content in found.items() if content}


def notes_on_kept(vm: Vm, kept: Collection[str]) -> list[str]:
    devices = (device for device in companion_devices(vm) if device.setting in kept)
    return [device.note_on_import for device in devices if device.note_on_import]


async def install(pools: Pools, vm: Vm, converted: Mapping[str, bytes]) -> None:
    """Write what :func:`convert` has returned. The VM must never have started."""
    files = {device.setting: device.state_file(vm) for device in companion_devices(vm)}
    for key, content in converted.items():
        await state_files.write(pools, variables_file(vm) if key == UEFI else files[key], content)
