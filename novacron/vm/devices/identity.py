"""What tells a guest which VM it is, and whether its time has gone back."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.devices.device import Device, LaunchContext, check_pattern
from novacron.vm.qemu.command_line import Option, identity_label
from novacron.vm.settings import UUID_PATTERN
from novacron.vm.spec import Vm


class GenerationId(Device):
    """QEMU's vmgenid. When it loads saved memory, it writes the ID there and notifies the guest."""

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        # A guest takes less harm from a needless change than from a missed one.
        return [("device", f"vmgenid,guid={vm.generation_id or 'auto'}")]


class GuestUuid(Device):
    """Replaces the SMBIOS UUID. ``-uuid`` stays the VM's id, by which nodes find the process."""

    def __init__(self, uuid: str) -> None:
        self.uuid = uuid

    def validate_spec(self) -> None:
        check_pattern("UUID", self.uuid, UUID_PATTERN)

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        # QEMU keeps one UUID, the last given, so its monitor needs another way to name the VM.
        return [
            ("smbios", f"type=1,uuid={self.uuid}"),
            ("chardev", f"null,id={identity_label(vm.id)}"),
        ]
