"""Connecting a machine to a bridge of this host through a tap device."""

from __future__ import annotations

import fcntl
import os
import socket
import struct

from novacron.vm.errors import VmInvalidError, VmUnavailableError

_TUNSETIFF = 0x400454CA
_IFF_TAP, _IFF_NO_PI, _IFF_VNET_HDR = 0x0002, 0x1000, 0x4000
_SIOCBRADDIF = 0x89A2
_SIOCSIFFLAGS, _IFF_UP = 0x8914, 0x1


def check_bridge(bridge: str, allowed: tuple[str, ...]) -> None:
    """Raises VmInvalidError: the operator of this host does not offer it, or it is not there."""
    if bridge not in allowed:
        raise VmInvalidError(
            f"cannot connect a machine to {bridge}",
            why="this node offers " + (", ".join(allowed) or "no bridge"),
            remedy="add it to the configuration, or leave --bridge out for a network behind this host",
            key="vm.bridges",
        )
    try:
        socket.if_nametoindex(bridge)
    except OSError as exc:
        raise VmInvalidError(
            f"cannot connect a machine to {bridge}",
            why="this host has no such bridge",
            remedy=f"make one: ip link add {bridge} type bridge; ip link set {bridge} up",
            key="vm.bridges",
        ) from exc


def open_tap(bridge: str) -> int:
    """The descriptor of a new tap device on *bridge*. The device is gone when its last copy is closed.

    Raises VmUnavailableError: this process may not, or the kernel cannot.
    """
    tap = -1
    try:
        tap = os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC)
        asked = struct.pack("16sH22x", b"nctap%d", _IFF_TAP | _IFF_NO_PI | _IFF_VNET_HDR)
        name = fcntl.ioctl(tap, _TUNSETIFF, asked)[:16].rstrip(b"\0")
        index = socket.if_nametoindex(name.decode())
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
            fcntl.ioctl(control, _SIOCBRADDIF, struct.pack("16si20x", bridge.encode(), index))
            fcntl.ioctl(control, _SIOCSIFFLAGS, struct.pack("16sH22x", name, _IFF_UP))
    except OSError as exc:
        if tap >= 0:
            os.close(tap)
        raise VmUnavailableError(
            f"cannot connect a machine to {bridge}",
            why=f"making a tap device: {exc.strerror}",
            remedy="give the node CAP_NET_ADMIN (AmbientCapabilities= of its unit), or leave --bridge out",
        ) from exc
    return tap
