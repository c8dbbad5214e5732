"""Which taps a running QEMU has, so that its traffic can be counted. All functions block."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterable, Sequence
from pathlib import Path

from novacron.durable import write_atomically
from novacron.vm.networks import tap
from novacron.vm.networks.description import port_name
from novacron.vm.qemu import run_records
from novacron.vm.spec import Nic


def record(run_directory: Path, nic: Nic, taps: Sequence[int]) -> None:
    """Note the tap of a ``--bridge`` NIC, which the kernel has named. Without it, graphs need the agent."""
    with contextlib.suppress(OSError):
        _path(run_directory, nic).unlink(missing_ok=True)
        # Unlike its name, its index is not given to the next tap.
        index = socket.if_nametoindex(tap.name_of(taps[0]))
        write_atomically(_path(run_directory, nic), b"%d" % index)


def find(run_directory: Path, nics: Iterable[Nic]) -> tuple[str, ...]:
    """Return the names of the taps of *nics*, or none unless all are known."""
    try:
        return tuple(_name(run_directory, nic) for nic in nics if nic.kind != "user")
    except (OSError, ValueError, OverflowError):
        return ()


def _name(run_directory: Path, nic: Nic) -> str:
    if nic.kind == "bridge":
        return socket.if_indextoname(int(_path(run_directory, nic).read_bytes()))
    return port_name(nic.mac)


def _path(run_directory: Path, nic: Nic) -> Path:
    return run_records.own_path_of(run_directory, f"tap-{nic.slot}")
