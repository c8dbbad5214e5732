"""UEFI: the host's firmware code, and the VM's own variables. QEMU's BIOS needs no device."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

import trio

from novacron.vm.devices.device import Device, LaunchContext, StateFile, state_file_option
from novacron.vm.qemu.command_line import Option, encode_compact_json
from novacron.vm.qemu.installation import find_uefi_files
from novacron.vm.qemu.machine_types import for_chipset
from novacron.vm.spec import Hardware, Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools

CODE_NODE, VARIABLES_NODE = "firmware", "variables"
VARIABLES_NAME = "uefi-variables.fd"
_SECURE_BOOT_OPTIONS = (
    # Only the firmware, in SMM, may write the flash: else the guest's kernel could change the keys.
    ("global", "driver=cfi.pflash01,property=secure,value=on"),
    # A 64-bit OVMF with SMM does not start where suspend to RAM is offered.
    ("global", "ICH9-LPC.disable_s3=1"),
)


class Uefi(Device):
    package = "ovmf"  # Placement demands it only for Secure Boot.

    def __init__(self, *, secure_boot: bool) -> None:
        self._secure_boot = secure_boot

    def check_host_support(self, allowed_bridges: tuple[str, ...]) -> None:
        find_uefi_files(secure_boot=self._secure_boot)

    def qemu_machine_properties(self) -> Sequence[str]:
        flash = f"pflash0={CODE_NODE}", f"pflash1={VARIABLES_NODE}"
        return (*flash, "smm=on") if self._secure_boot else flash

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        path, _ = find_uefi_files(secure_boot=self._secure_boot)
        host_file = {"driver": "file", "filename": path}
        code = {"driver": "raw", "node-name": CODE_NODE, "read-only": True, "file": host_file}
        return [
            ("blockdev", encode_compact_json(code)),
            state_file_option(vm, context.pools, variables_file(vm)),
            *(_SECURE_BOOT_OPTIONS if self._secure_boot else ()),
        ]

    def state_files(self, vm: Vm) -> Sequence[StateFile]:
        """Return the file that holds the VM's UEFI variables."""
        return [variables_file(vm)]

    async def create_files(self, vm: Vm, pools: Pools, skip_pools: Collection[str]) -> None:
        """Create the VM's UEFI variables file from the host's template."""
        if vm.pool not in skip_pools:
            content, _ = await new_variables(vm, None)
            await driver_for(pools, vm.pool).write_file(variables_file(vm).file, content)


async def new_variables(vm: Vm, old: bytes | None, *, renew: bool = False) -> tuple[bytes, bool]:
    """Return variables for the firmware of *vm*, and whether they carry the *old* ones over."""

    def build() -> tuple[bytes, bool]:
        from novacron.vm.uefi import templates

        secure = vm.secure_boot
        if old and (kept := templates.converted(old, secure_boot=secure, renew=renew and secure)):
            return kept, True
        return templates.find_template(secure_boot=secure).content, False

    return await trio.to_thread.run_sync(build)


def firmware_of(hardware: Hardware) -> dict[str, Any]:
    """Return the settings that belong to a VM's UEFI variables, and so change only with them."""
    return {name: getattr(hardware, name) for name in ("firmware", "secure_boot", "chipset")}


def with_firmware(vm: Vm, **settings: Any) -> Vm:
    """Return *vm* with the *settings* of :func:`firmware_of`. Pure."""
    machine_type = for_chipset(vm.machine_type, settings["chipset"])
    return vm.model_copy(update={**settings, "machine_type": machine_type})


def variables_file(vm: Vm) -> StateFile:
    return StateFile(VARIABLES_NAME, VARIABLES_NODE, vm.pool, volumes.variables_file(vm.id))
