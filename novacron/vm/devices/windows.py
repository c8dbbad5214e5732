"""What Windows expects of its hardware: Hyper-V features, and a clock in local time."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.devices.device import Device, LaunchContext
from novacron.vm.qemu.command_line import Option
from novacron.vm.spec import Vm

HYPERV_FEATURES = (
    "hv-relaxed=on",
    "hv-vapic=on",
    "hv-spinlocks=0x1fff",
    "hv-vpindex=on",
    "hv-runtime=on",
    "hv-time=on",
    "hv-synic=on",
    "hv-stimer=on",
    "hv-reset=on",
    "hv-ipi=on",
)
"""Those that KVM has on Intel and AMD alike, and that do not restrict migration."""


class HyperV(Device):
    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        # As defaults of the vCPUs, which the flags of a CPU model override.
        features = HYPERV_FEATURES if context.accelerator == "kvm" else ()
        return [("global", f"x86_64-cpu.{feature}") for feature in features]


class LocalTimeClock(Device):
    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        return [("rtc", "base=localtime")]  # QEMU merges it into the earlier -rtc.
