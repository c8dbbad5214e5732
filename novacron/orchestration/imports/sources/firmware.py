"""Turns the UEFI variables and the devices' state that a source gives into a VM's state files."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping

import trio

from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import variables_file
from novacron.vm.devices.registry import companion_devices
from novacron.vm.errors import VmConflictError
from novacron.vm.foreign.descriptor import UEFI
from novacron.vm.sources.model import Firmware
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools
from novacron.vm.uefi import templates
from novacron.vm.uefi.variable_store import VariableStoreError, read_variables, with_variables


async def convert(vm: Vm, firmware: Firmware) -> dict[str, bytes]:
    """Return the state files of *vm* that the source's can fill, by ``UEFI`` or a device's setting."""
    found = {
        device.setting: device.imported_state(vm, firmware.device_states.get(device.setting, b""))
        for device in companion_devices(vm)
    }
    if vm.firmware == "uefi" and firmware.uefi_variables:
        found[UEFI] = await trio.to_thread.run_sync(_variables, vm, firmware.uefi_variables)
    return {key: content for key, content in found.items() if content}


def _variables(vm: Vm, content: bytes) -> bytes:
    with contextlib.suppress(VariableStoreError, VmConflictError):
        if not vm.secure_boot:
            return templates.converted(content, secure_boot=False) or b""
        # The guest's own keys, and no others: they decide what boots, and its TPM measures them.
        template = templates.find_template(secure_boot=True).content
        return with_variables(template, read_variables(content).items())
    return b""


def notes_on_kept(vm: Vm, kept: Collection[str]) -> list[str]:
    devices = (device for device in companion_devices(vm) if device.setting in kept)
    return [device.note_on_import for device in devices if device.note_on_import]


async def install(pools: Pools, vm: Vm, converted: Mapping[str, bytes]) -> None:
    """Write what :func:`convert` has returned. The VM must never have started."""
    files = {device.setting: device.state_file(vm) for device in companion_devices(vm)}
    for key, content in converted.items():
        await state_files.write(pools, variables_file(vm) if key == UEFI else files[key], content)
