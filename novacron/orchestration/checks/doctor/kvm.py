"""Checks that VMs can use KVM. The launcher runs the test: the node's unit lacks the device."""

from __future__ import annotations

import grp
import os
import stat
from pathlib import Path
from typing import Final

import trio

from novacron.environment.probes.hardware import parse_cpuinfo
from novacron.orchestration.checks.doctor.findings import (
    LAUNCHER_UNIT,
    NODE_UNIT,
    Finding,
    drop_in,
    ok,
    skipped,
    warning,
)
from novacron.orchestration.checks.doctor.launcher import (
    NEEDS_LAUNCHER,
    is_reachable,
    probe,
    vm_user,
)
from novacron.pacing import stalls
from novacron.record import Record
from novacron.vm.qemu.accelerator import KVM_DEVICE, MAX_PROBE_MICROSECONDS, PROBE_TIMEOUT_SECONDS
from novacron.vm.qemu.launcher import PROGRAM, Launcher

MAX_ATTEMPTS: Final = 3
"""A busy host may preempt one run of the test."""
_UNMAPPED_GID: Final = 65534
"""How PrivateUsers= shows every group but root's and the node's own."""
_RESTART: Final = f"systemctl restart {LAUNCHER_UNIT} {NODE_UNIT}"


class KvmFacts(Record):
    output: str
    """The line that the launcher's test printed; empty if it hung or crashed."""
    cpu_flags: frozenset[str]
    device_group: str | None
    """The group that may use the device; None if only its owner may."""
    vm_user: str


async def check_kvm(launcher: Launcher, configured: str, in_use: str) -> Finding:
    """Check that KVM works. *configured* is ``vm.accelerator``; *in_use* is the node's choice."""
    if configured == "tcg":
        return skipped("kvm.disabled", "not used: vm.accelerator is tcg, so VMs are emulated")
    if not await is_reachable(launcher):
        return NEEDS_LAUNCHER
    for _ in range(MAX_ATTEMPTS):
        output = ""
        with stalls.move_on_after(PROBE_TIMEOUT_SECONDS):
            output = (await probe(launcher, str(PROGRAM), "kvm")).output
        if (_parse_microseconds(output) or 0) <= MAX_PROBE_MICROSECONDS:
            break
    facts = await trio.to_thread.run_sync(_gather_kvm_facts, output, await vm_user(launcher))
    return evaluate_kvm_test(facts, configured, in_use)


def evaluate_kvm_test(facts: KvmFacts, configured: str, in_use: str) -> Finding:
    microseconds = _parse_microseconds(facts.output)
    if microseconds is None:
        problem = _diagnose_kvm_failure(facts)
        if configured == "kvm":
            summary = f"{problem.summary}; vm.accelerator is kvm, so no VM starts"
            return problem._replace(status="failed", summary=summary)
        return problem._replace(summary=f"{problem.summary}; VMs are emulated and slow")
    if microseconds > MAX_PROBE_MICROSECONDS:
        return warning(
            "kvm.slow",
            f"KVM is too slow: a test that should take 0.1 ms took {microseconds / 1000:.0f} ms",
            "this host is probably an emulated VM itself: give it hardware-assisted nested "
            "virtualization, or use bare metal",
        )
    if in_use == "tcg":
        return warning(
            "kvm.unused",
            "KVM works now, but did not when the node started, so VMs are still emulated",
            "restart the node; each VM gets KVM at its next start",
            f"systemctl restart {NODE_UNIT}",
        )
    return ok(f"works for {facts.vm_user} (test guest ran in {microseconds / 1000:.2f} ms)")


def _diagnose_kvm_failure(facts: KvmFacts) -> Finding:
    match facts.output:
        case "open: No such file or directory" | "open: No such device":
            return _diagnose_missing_kvm_device(facts.cpu_flags)
        case "open: Permission denied" if facts.device_group is None:
            return warning(
                "kvm.owner_only",
                f"only the owner of {KVM_DEVICE} may use it",
                "assign the device to group kvm, as udev normally does, and restart launcher and node",
                f"chgrp kvm {KVM_DEVICE} && chmod 660 {KVM_DEVICE}",
                f"usermod -aG kvm {facts.vm_user}",
                _RESTART,
            )
        case "open: Permission denied":
            return warning(
                "kvm.permission",
                f"{facts.vm_user} may not open {KVM_DEVICE}",
                f"add that user to the group {facts.device_group}, and restart launcher and node",
                f"usermod -aG {facts.device_group} {facts.vm_user}",
                _RESTART,
            )
        case "open: Operation not permitted":
            return warning(
                "kvm.device_policy",
                f"a device policy denies the launcher access to {KVM_DEVICE}",
                "allow the device in the launcher's unit, and in the container if there is one",
                *drop_in(LAUNCHER_UNIT, "kvm", f"DeviceAllow={KVM_DEVICE} rw"),
                f"systemctl restart {NODE_UNIT}",
            )
    return warning(
        "kvm.broken",
        f"KVM cannot run a guest ({facts.output or 'the test hung or crashed'})",
        "stop other hypervisors such as VirtualBox, and read the kernel's messages",
        "dmesg | grep -i kvm",
    )


def _diagnose_missing_kvm_device(cpu_flags: frozenset[str]) -> Finding:
    for flag, module in (("vmx", "kvm_intel"), ("svm", "kvm_amd")):
        if flag in cpu_flags:
            return warning(
                "kvm.module",
                f"{KVM_DEVICE} is missing, although the CPU has {flag}",
                "load the kernel module (in a container: pass the device in), and restart the node",
                f"modprobe {module}",
                _RESTART,
            )
    return warning(
        "kvm.absent",
        f"{KVM_DEVICE} is missing, and the CPU offers neither VT-x nor AMD-V",
        "this host is a VM: enable nested virtualization on its hypervisor"
        if "hypervisor" in cpu_flags
        else "enable virtualization in the firmware setup (BIOS or UEFI), and reboot",
    )


def _parse_microseconds(output: str) -> int | None:
    number = output.removeprefix("microseconds: ")
    return int(number) if number.isdecimal() else None


def _gather_kvm_facts(output: str, user: str) -> KvmFacts:
    flags = parse_cpuinfo(Path("/proc/cpuinfo").read_text())["flags"]
    return KvmFacts(output, frozenset(flags), _group_of_kvm_device(), user)


def _group_of_kvm_device() -> str | None:
    try:
        status = os.stat(KVM_DEVICE)
    except OSError:
        return None
    if status.st_gid == 0 or not status.st_mode & stat.S_IWGRP:
        return None
    if status.st_gid == _UNMAPPED_GID:
        return "kvm"
    try:
        return grp.getgrgid(status.st_gid).gr_name
    except KeyError:
        return str(status.st_gid)
