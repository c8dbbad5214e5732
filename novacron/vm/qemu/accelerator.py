"""Whether guests run on the processor itself (KVM) or are emulated (TCG), and why."""

from __future__ import annotations

import grp
import os
import pwd
import stat

import trio

from novacron.record import Record
from novacron.vm.errors import VmError
from novacron.vm.qemu.launcher import PROGRAM, Launcher

DEVICE = "/dev/kvm"
DEADLINE = 5.0
"""A KVM that is well needs a few milliseconds for the whole probe."""
SLOWEST = 5000
"""Microseconds for the probe's 20,000 steps. A processor takes tens of them, an interpreter tens of
thousands, and emulation by QEMU is faster than that."""


class Accelerator(Record):
    """KVM or emulation, with the reason."""

    name: str
    """``kvm`` or ``tcg``, as QEMU calls them."""
    why: str
    """A clause for people."""


async def probe(wanted: str, launcher: Launcher) -> Accelerator:
    """Resolve ``vm.accelerator`` for this host.

    That the device is there says nothing, so a short guest is timed. The launcher runs it, with the
    rights that QEMU will have; one that never ends costs this call its deadline and nobody anything
    else.
    """
    if wanted != "auto":
        return Accelerator(wanted, f"vm.accelerator is {wanted}")
    # Not access(2): the device policy of the node's unit denies it even for a device that exists.
    if not await trio.Path(DEVICE).exists():
        return _emulated(
            f"there is no {DEVICE}. Switch virtualization on in this machine's firmware, or, if it is "
            "a virtual machine itself, nested virtualization on its host"
        )
    try:
        with trio.fail_after(DEADLINE):
            said = await launcher.output(str(PROGRAM), "kvm")
    except trio.TooSlowError:
        return _emulated(f"KVM did not run a short test within {DEADLINE:g} s")
    except VmError as exc:
        return _emulated(f"KVM could not be tested: {exc}")
    return judge(said)


def judge(said: str) -> Accelerator:
    """Interpret the line that the probing program printed."""
    step, _, result = said.strip().partition(": ")
    if step == "microseconds" and result.isdecimal():
        taken = int(result)
        if taken <= SLOWEST:
            return Accelerator("kvm", f"KVM ran a short test in {taken / 1000:.2f} ms")
        return _emulated(
            f"KVM is too slow here, as it is emulated itself: a test of 0.1 ms took "
            f"{taken / 1000:.0f} ms"
        )
    if step == "open" and result in ("Permission denied", "Operation not permitted"):
        return _emulated(_missing_right())
    return _emulated(f"KVM does not work here ({said.strip() or 'it ended without a word'})")


def _emulated(why: str) -> Accelerator:
    return Accelerator("tcg", why)


def _missing_right() -> str:
    status = os.stat(DEVICE)
    try:
        group = grp.getgrgid(status.st_gid).gr_name
    except KeyError:
        group = str(status.st_gid)
    if status.st_mode & stat.S_IWGRP and status.st_gid != 0:
        return (
            f"the user that QEMU runs as may not use {DEVICE}. Add it to the group {group} "
            f"(usermod -aG {group} USER) and restart the launcher"
        )
    try:
        owner = pwd.getpwuid(status.st_uid).pw_name
    except KeyError:
        owner = str(status.st_uid)
    return (
        f"only {owner} may use {DEVICE}. Give it to the group kvm (chgrp kvm {DEVICE}; chmod 660 "
        f"{DEVICE}), and add the user that QEMU runs as to that group"
    )
