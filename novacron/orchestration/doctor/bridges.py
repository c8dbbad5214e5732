"""Checks that VMs can be attached to the bridges in ``vm.bridges``."""

from __future__ import annotations

import fcntl
import os
import shlex
import socket
import struct
from typing import Final

from novacron import __version__
from novacron.orchestration.doctor.findings import (
    NETWORK_UNIT,
    Finding,
    failed,
    from_error,
    ok,
    warning,
)
from novacron.vm.errors import VmError
from novacron.vm.networks.bridges import Bridges
from novacron.vm.networks.client import NetworkServiceClient

_SIOCGIFFLAGS: Final = 0x8913
_IFF_UP: Final = 0x1


async def check_network_service(service: NetworkServiceClient) -> Finding:
    restart = f"systemctl restart {NETWORK_UNIT}"
    try:
        status = await service.ping()
    except VmError as exc:
        return from_error("network_service.unusable", exc, "restart the network service", restart)
    if status.version != __version__:
        return outdated_service(status.version)
    return ok(f"allows {', '.join(status.bridges) or 'no bridge'}")


def outdated_service(version: str) -> Finding:
    return warning(
        "network_service.outdated",
        f"the network service runs NovaCron {version}, but the node runs {__version__}",
        "restart the network service; VMs keep running",
        f"systemctl restart {NETWORK_UNIT}",
    )


async def check_bridge_usable(bridges: Bridges, name: str) -> Finding:
    quoted = shlex.quote(name)
    try:
        socket.if_nametoindex(name)
    except OSError:
        return failed(
            "bridge.missing",
            f"this host has no bridge {name}",
            "add the bridge to the host's network configuration (this command lasts until a reboot), or remove it from vm.bridges",
            f"ip link add {quoted} type bridge && ip link set {quoted} up",
        )
    try:
        # The tap device disappears with its descriptor.
        os.close(await bridges.open_tap(name))
    except VmError as exc:
        return from_error(
            "bridge.no_tap",
            exc,
            "read the log of the service that creates tap devices",
            f"journalctl -u {NETWORK_UNIT} -n 20",
        )
    if not _is_interface_up(name):
        return failed(
            "bridge.down",
            f"{name} is down, so its VMs have no network",
            "bring the bridge up",
            f"ip link set {quoted} up",
        )
    return ok("is up, and a tap device could be attached")


def _is_interface_up(name: str) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        ifreq = fcntl.ioctl(control, _SIOCGIFFLAGS, struct.pack("16s24x", os.fsencode(name)))
    return bool(struct.unpack_from("H", ifreq, 16)[0] & _IFF_UP)
