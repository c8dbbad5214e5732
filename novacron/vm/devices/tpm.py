"""A TPM 2.0, which swtpm emulates."""

from __future__ import annotations

import shutil
from collections.abc import Sequence

from novacron.units import KIB
from novacron.vm.devices.device import CompanionDevice
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.qemu.command_line import Option
from novacron.vm.spec import Vm
from novacron.vm.storage.working_copies import WorkingCopy

SWTPM = "swtpm"
STATE_BYTES = 256 * KIB  # A full TPM takes 180 KiB.
_OPTIONS = "socket --tpm2 --tpmstate dir=. --ctrl type=unixio,clientfd=4 --terminate"
_WORKING_FILE = "tpm2-00.permall"  # named by swtpm
_HEADER_BYTES = 10


class Tpm(CompanionDevice):
    setting, title, package = "tpm", "a TPM", "swtpm"
    note_on_template = "new VMs get an empty TPM, which unlocks no encrypted disk"
    # With a blank TPM a clone could not unlock its disks, so it gets a copy. Say so.
    note_on_clone = "the clone's TPM holds the same keys as that of {original}"
    note_on_import = "the TPM keeps its keys but measures other firmware, so BitLocker or LUKS may ask for its recovery key"
    note_on_firmware_change = "the TPM sees this change, so BitLocker or LUKS may ask for its recovery key at the next start"

    def companion_command(self) -> Sequence[str]:
        if path := shutil.which(SWTPM):
            return path, *_OPTIONS.split()
        raise VmUnavailableError(
            "swtpm is not installed on this host",
            why="the VM has a TPM, which swtpm emulates",
            remedy="on Debian and Ubuntu: apt install swtpm",
        )

    def connected_options(self, descriptor: int) -> Sequence[Option]:
        return [
            ("chardev", f"socket,id=swtpm,fd={descriptor}"),
            ("tpmdev", "emulator,id=tpm,chardev=swtpm"),
            ("device", "tpm-tis,tpmdev=tpm"),
        ]

    def working_copy(self, vm: Vm) -> WorkingCopy:
        return WorkingCopy(vm.id, "TPM state", _WORKING_FILE, "tpm.saved", STATE_BYTES, _used_bytes)

    def check_state(self, vm: Vm, content: bytes) -> None:
        is_blank = content == bytes(STATE_BYTES)
        if not is_blank and not 0 < _used_bytes(content) <= len(content) == STATE_BYTES:
            raise VmError(
                f"the TPM state of {vm.name} is damaged",
                why="tpm-state.bin has a wrong header or size",
                remedy="restore a snapshot or a backup of the VM",
            )

    def imported_state(self, vm: Vm, content: bytes) -> bytes:
        padded = content.ljust(STATE_BYTES, b"\0")
        try:
            self.check_state(vm, padded)
        except VmError:
            return b""
        return padded if any(content) else b""


def _used_bytes(content: bytes) -> int:
    stated = int.from_bytes(content[_HEADER_BYTES - 4 : _HEADER_BYTES], "big")
    return stated if stated > _HEADER_BYTES else 0
