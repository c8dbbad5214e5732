"""What Windows expects of its hardware: Hyper-V features, fast timers, and local time."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.devices.device import Device, LaunchContext
from novacron.vm.qemu.command_line import Option
from novacron.vm.qemu.cpu_models import flag_values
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
FURTHER_HYPERV_FEATURES = {
    "hv-tlbflush": "hv-vpindex",
    "hv-frequencies": "",
    "hv-stimer-direct": "hv-stimer",
}
"""For a paravirtual CPU, each with the feature that it needs. QEMU also recommends hv-xmm-input,
hv-tlbflush-ext and hv-avic, but refuses to start on a host that lacks one, as supported hosts may."""


class HyperV(Device):
    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        # As defaults of the vCPUs, which the flags of a CPU model override.
        if context.accelerator != "kvm":
            return []
        defaults = [f"x86_64-cpu.{feature}" for feature in HYPERV_FEATURES]
        if vm.paravirtual:
            named = flag_values(vm.cpu_model)
            defaults += [
                f"x86_64-cpu.{feature}=on"
                for feature, needed in FURTHER_HYPERV_FEATURES.items()
                if named.get(needed) != "off"
            ]
            # Such a guest keeps time without the PIT, whose repeated ticks keep AMD's AVIC off.
            defaults.append("kvm-pit.lost_tick_policy=discard")
        return [("global", one) for one in defaults]


class NoHpet(Device):
    """Every access to the HPET leaves KVM for QEMU, and a paravirtual guest has better timers."""

    def qemu_machine_properties(self) -> Sequence[str]:
        return ("hpet=off",)

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        return []


class LocalTimeClock(Device):
    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        return [("rtc", "base=localtime")]  # QEMU merges it into the earlier -rtc.
