"""A device that NovaCron does not have: its companion adds a stroke to its state at each start."""

import shutil

from novacron.vm.devices.device import CompanionDevice
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.storage.working_copies import WorkingCopy

STATE_BYTES = 4096
_SCRIPT = "{ cat strokes; printf I; } >strokes.new; mv strokes.new strokes; exec cat <&4 >/dev/null"


class BootCounter(CompanionDevice):
    setting, title, package = "boot_counter", "a boot counter", "counter-tools"
    note_on_clone = "the clone counts on from {original}"
    program = "sh"

    def companion_command(self):
        if path := shutil.which(self.program):
            return path, "-c", _SCRIPT
        raise VmUnavailableError("the counter is not installed", remedy="install counter-tools")

    def connected_options(self, descriptor):
        return [
            ("chardev", f"socket,id=counter,fd={descriptor}"),
            ("device", "isa-serial,chardev=counter"),
        ]

    def working_copy(self, vm):
        return WorkingCopy(vm.id, "The count", "strokes", "strokes.saved", STATE_BYTES, _used_bytes)

    def check_state(self, vm, content):
        if len(content) != STATE_BYTES:
            raise VmError("the count is damaged", remedy="restore a snapshot")


def _used_bytes(content):
    return len(content.rstrip(b"\0"))
