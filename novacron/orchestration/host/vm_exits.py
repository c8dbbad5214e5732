"""Describes how a VM exited, and decides whether it is restarted."""

from __future__ import annotations

import time

from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm


def restarts_after(vm: Vm, *, clean: bool) -> bool:
    """Return whether the restart policy restarts *vm* after it exits on its own."""
    return vm.restart == "always" or (vm.restart == "on-failure" and not clean)


def describe_exit(guest: Guest, status: str) -> str:
    when = time.strftime("%Y-%m-%d %H:%M:%S")
    if reason := guest.disk_errors.restart_reason:
        return f"QEMU was killed at {when} to restart the VM after an {reason}"
    if guest.panicked:
        return f"the guest kernel panicked at {when}"
    if guest.internal_error:
        return f"KVM reported an internal error at {when}; see the VM's qemu.log"
    if guest.shut_down:
        return f"the guest shut down at {when}"
    if status == "exit 0":
        return f"the VM was powered off at {when}"
    if status.startswith("signal"):
        return f"QEMU was killed by {status} at {when}"
    return f"QEMU terminated with {status or 'an unknown status'} at {when}"
