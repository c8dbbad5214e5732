"""QEMU's versioned machine types: which one a new VM gets, and which one takes the place of a type that
this QEMU lacks. Pure.

The type fixes the layout of saved memory, so it may change only when a guest boots.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu.installation import OLDEST, Qemu
from novacron.vm.spec import Hardware

BASELINE = f"pc-i440fx-{OLDEST[0]}.{OLDEST[1]}"
"""The newest type that every supported QEMU has."""


def common_machine_type(qemu: Qemu, others: Iterable[Collection[str]]) -> str:
    """The newest type of *qemu* that the *others* have too; its own newest if there is none."""
    common = set(qemu.machine_types).intersection(*others)
    if qemu.machine_type in common:
        return qemu.machine_type
    return max(sorted(common), key=_version, default=qemu.machine_type)


def bootable_machine_type(qemu: Qemu, wanted: str) -> str:
    """*wanted* if *qemu* has it, else the nearest one: the guest sees the least change, and nodes with
    other versions of QEMU are the most likely to have it."""
    if wanted in qemu.machine_types:
        return wanted
    version = _version(wanted)
    if not version:
        return qemu.machine_type
    later = [one for one in qemu.machine_types if _version(one) >= max(version, OLDEST)]
    return min(later, key=_version, default=qemu.machine_type)


def check_machine_type(qemu: Qemu, hardware: Hardware, what: str, remedy: str) -> None:
    """Raises VmUnavailableError, saying *what* fails: *qemu* cannot load memory saved on *hardware*."""
    if hardware.machine_type not in qemu.machine_types:
        raise VmUnavailableError(
            what,
            why=f"QEMU {qemu.text} lacks the machine type {hardware.machine_type}, which the guest's "
            "memory depends on",
            remedy=remedy,
        )


def _version(machine_type: str) -> tuple[int, ...]:
    """Empty for the types of distributions, such as pc-i440fx-jammy."""
    found = re.fullmatch(r"pc-i440fx-(\d+)\.(\d+)", machine_type)
    return (int(found[1]), int(found[2])) if found else ()
