"""Chooses between hardware virtualization (KVM) and emulation (TCG), and records why."""

from __future__ import annotations

import grp
import os
import pwd
import stat
from contextlib import suppress
from pathlib import Path

import trio

from novacron.pacing import clock, stalls
from novacron.record import Record
from novacron.system import presence
from novacron.vm.errors import VmError
from novacron.vm.qemu.launcher import PROGRAM, Launcher

KVM_DEVICE = "/dev/kvm"
PROBE_TIMEOUT_SECONDS = 5.0  # a healthy KVM needs a few milliseconds for the whole probe
MAX_PROBE_MICROSECONDS = 5000
"""For the probe's 20,000 steps: a CPU takes tens, an emulated KVM (slower than TCG) over 10,000."""
HOST_BOOT_SECONDS = 300.0
"""For this long after the host's start, udev may still be loading KVM or setting its owner."""
RETRY_SECONDS = 0.5
ATTEMPTS = 3
ATTEMPTS_AT_BOOT = 60
_CONFIGURED = "vm.accelerator is {}"


class Accelerator(Record):
    """KVM or emulation, with the reason."""

    name: str  # kvm or tcg, as QEMU calls them
    why: str  # a clause for operators
    lost: bool = False  # whether this host should have KVM, but emulates


def is_configured(name: str, why: str) -> bool:
    """Return whether the operator has chosen the accelerator *name*, by a node's reason for it.

    Every release reports that reason, and so the words must stay.
    """
    return why.startswith(_CONFIGURED.format(name))


async def choose(configured: str, launcher: Launcher, marker: Path) -> Accelerator:
    """Choose as :func:`probe` does, but insist on KVM where this host should have it.

    The choice lasts until the node stops. The file *marker* records that KVM has worked here.
    """
    found = await probe(configured, launcher)
    if configured != "auto":
        return found
    has_worked = await trio.to_thread.run_sync(presence.exists, marker)
    if found.name == "tcg" and (
        has_worked or (_host_is_booting() and await _expects_kvm(launcher))
    ):
        found = await _probe_again(found, launcher)
        found = found._replace(lost=found.name == "tcg" and has_worked)
    if found.name == "kvm" and not has_worked:
        with suppress(OSError):  # A full disk must not keep VMs from starting.
            await trio.Path(marker).touch()
    return found


async def _probe_again(found: Accelerator, launcher: Launcher) -> Accelerator:
    attempts = ATTEMPTS_AT_BOOT if _host_is_booting() else ATTEMPTS
    # A KVM that hangs makes each attempt long.
    give_up_at = trio.current_time() + attempts * RETRY_SECONDS + PROBE_TIMEOUT_SECONDS
    for _ in range(attempts):
        await trio.sleep(RETRY_SECONDS)
        found = await probe("auto", launcher)
        if found.name == "kvm" or trio.current_time() > give_up_at:
            break
    return found


def _host_is_booting() -> bool:
    return clock.boot() < HOST_BOOT_SECONDS


async def _expects_kvm(launcher: Launcher) -> bool:
    """Return whether KVM is worth waiting for on a host where it has never worked."""
    # Only a system service races with udev, and a container gets no devices from it.
    is_service = launcher.socket.is_relative_to("/run/novacron-launcher")
    if not is_service or await trio.to_thread.run_sync(presence.exists, "/run/systemd/container"):
        return False
    return not {"vmx", "svm"}.isdisjoint((await trio.Path("/proc/cpuinfo").read_text()).split())


async def probe(configured: str, launcher: Launcher) -> Accelerator:
    """Choose KVM or TCG for this host according to ``vm.accelerator``.

    /dev/kvm existing proves nothing, so the launcher times a short guest with QEMU's privileges.
    """
    if configured != "auto":
        return Accelerator(configured, _CONFIGURED.format(configured))
    # Not access(2): the device policy of the node's unit denies it even for a device that exists.
    if not await trio.to_thread.run_sync(presence.exists, KVM_DEVICE):
        return _fall_back_to_emulation(
            f"{KVM_DEVICE} does not exist. Enable virtualization in this host's firmware, or nested "
            "virtualization if the host is itself a VM"
        )
    try:
        with stalls.fail_after(PROBE_TIMEOUT_SECONDS):
            output = await launcher.run_and_capture(str(PROGRAM), "kvm")
    except trio.TooSlowError:
        return _fall_back_to_emulation(f"the KVM test timed out after {PROBE_TIMEOUT_SECONDS:g} s")
    except VmError as exc:
        return _fall_back_to_emulation(f"KVM could not be tested: {exc}")
    return parse_probe_output(output)


def parse_probe_output(output: str) -> Accelerator:
    """Choose the accelerator from the KVM probe's output line."""
    step, _, result = output.strip().partition(": ")
    if step == "microseconds" and result.isdecimal():
        microseconds = int(result)
        if microseconds <= MAX_PROBE_MICROSECONDS:
            return Accelerator("kvm", f"KVM ran a short test in {microseconds / 1000:.2f} ms")
        return _fall_back_to_emulation(
            f"KVM is itself emulated and too slow: a 0.1 ms test took {microseconds / 1000:.0f} ms"
        )
    if step == "open" and result in ("Permission denied", "Operation not permitted"):
        return _fall_back_to_emulation(_kvm_permission_advice())
    return _fall_back_to_emulation(
        f"KVM does not work on this host ({output.strip() or 'no output'})"
    )


def _fall_back_to_emulation(why: str) -> Accelerator:
    """Return the TCG accelerator, with the reason why KVM cannot be used."""
    return Accelerator("tcg", why)


def _kvm_permission_advice() -> str:
    status = os.stat(KVM_DEVICE)
    try:
        group = grp.getgrgid(status.st_gid).gr_name
    except KeyError:
        group = str(status.st_gid)
    if status.st_mode & stat.S_IWGRP and status.st_gid != 0:
        return (
            f"QEMU's user has no access to {KVM_DEVICE}. Add the user to the group {group} "
            f"(usermod -aG {group} USER) and restart the launcher"
        )
    try:
        owner = pwd.getpwuid(status.st_uid).pw_name
    except KeyError:
        owner = str(status.st_uid)
    return (
        f"only {owner} has access to {KVM_DEVICE}. Assign it to the group kvm (chgrp kvm {KVM_DEVICE}; "
        f"chmod 660 {KVM_DEVICE}), and add QEMU's user to that group"
    )
