"""Tap devices on this host's bridges. Creating one needs ``CAP_NET_ADMIN`` and /dev/net/tun."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import socket
import struct
from collections.abc import Sequence

from novacron.vm.errors import VmConflictError, VmError, VmInvalidError, VmUnavailableError
from novacron.vm.networks.kernel import netlink
from novacron.vm.networks.messages import PortDescriptors
from novacron.vm.settings import MAX_NIC_QUEUES

BRIDGE_TAP_PREFIX = "nctap"
"""Of the taps of ``--bridge`` NICs, which no description lists and no filter matches."""

_TUN_DEVICE = "/dev/net/tun"
_VHOST_DEVICE = "/dev/vhost-net"
_TUNSETIFF, _TUNSETOWNER, _TUNGETIFF = 0x400454CA, 0x400454CC, 0x800454D2
_IFF_MULTI_QUEUE, _IFF_TUN_EXCL = 0x0100, 0x8000
_IFF_TAP, _IFF_NO_PI, _IFF_VNET_HDR = 0x0002, 0x1000, 0x4000
_SIOCGIFFLAGS, _SIOCSIFFLAGS, _IFF_UP, _IFF_MULTICAST = 0x8913, 0x8914, 0x1, 0x1000
_SIOCGIFMTU, _SIOCSIFMTU = 0x8921, 0x8922
_SIOCGIFHWADDR, _SIOCSIFHWADDR, _ARPHRD_ETHER = 0x8927, 0x8924, 1
_SIOCBRADDIF = 0x89A2

# The forms of struct ifreq.
_FLAGS = struct.Struct("16sH22x")
_NUMBER = struct.Struct("16si20x")
_MAC = struct.Struct("16sH6s16x")


class TapExistsError(VmConflictError):
    """An interface has the name that a new tap should get."""


def exists(interface: str) -> bool:
    try:
        socket.if_nametoindex(interface)
    except (OSError, ValueError):
        return False
    return True


def is_up(interface: str) -> bool:
    """Return whether *interface* exists and is up."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as control:
        found = fcntl.ioctl(control, _SIOCGIFFLAGS, _FLAGS.pack(os.fsencode(interface), 0))
        return bool(_FLAGS.unpack(found)[1] & _IFF_UP)
    return False


def name_of(descriptor: int) -> str:
    """Return the name of an open tap. Raises OSError."""
    name, _ = _FLAGS.unpack(fcntl.ioctl(descriptor, _TUNGETIFF, _FLAGS.pack(b"", 0)))
    return os.fsdecode(name.rstrip(b"\0"))


def check_exists(bridge: str) -> None:
    """Raise VmInvalidError unless this host has an interface named *bridge*."""
    if not exists(bridge):
        raise VmInvalidError(
            f"cannot connect a VM to {bridge}",
            why="the bridge does not exist on this host",
            remedy=f"create it: ip link add {bridge} type bridge; ip link set {bridge} up",
            key="vm.bridges",
        )


def open_tap(bridge: str) -> int:
    """Create a tap on *bridge* and return its descriptor; closing the last copy deletes the tap.

    The bridge retains its MTU and MAC address.

    Raises:
      VmInvalidError: *bridge* is not a Linux bridge.
      VmUnavailableError: permission was denied, or the kernel failed.
    """
    return open_named_tap(bridge)[0]


def open_named_tap(bridge: str) -> tuple[int, str]:
    """Like :func:`open_tap`, but return the tap's name too."""
    check_exists(bridge)
    descriptor, name = _open_queue(f"{BRIDGE_TAP_PREFIX}%d", 0)
    _connect(name, bridge, [descriptor])
    return descriptor, name


def open_queues(bridge: str, queues: int) -> PortDescriptors:
    """Like :func:`open_tap`, but with several queues, and vhost-net for them if the host has it."""
    check_queues(queues, f"cannot connect a VM to {bridge}")
    check_exists(bridge)
    taps = create_queues(f"{BRIDGE_TAP_PREFIX}%d", queues)
    _connect(name_of(taps[0]), bridge, taps)
    return PortDescriptors(taps, open_vhosts(queues))


def check_queues(queues: int, what: str) -> None:
    if not 1 <= queues <= MAX_NIC_QUEUES:
        raise VmInvalidError(what, why=f"a NIC has 1 to {MAX_NIC_QUEUES} queues")


def _connect(name: str, bridge: str, descriptors: Sequence[int]) -> None:
    """Bring a new tap up on *bridge*, or close its *descriptors* and raise VmError."""
    try:
        attach(name, bridge)
        set_up(name)
    except VmError:
        for descriptor in descriptors:
            os.close(descriptor)
        raise
    # The alias tells where the tap belongs once its bridge has been deleted. The service's unit of
    # older releases forbids netlink.
    with contextlib.suppress(OSError):
        netlink.set_alias(name, bridge)


def create_queues(name: str, queues: int) -> tuple[int, ...]:
    """Create the tap *name*, down and on no bridge; return a descriptor for each queue.

    Raises TapExistsError, so that two VMs never share a tap, or VmUnavailableError.
    """
    flags = _IFF_MULTI_QUEUE if queues > 1 else 0
    descriptors: list[int] = []
    with contextlib.ExitStack() as undo:
        for _ in range(queues):
            descriptor, name = _open_queue(name, flags | (0 if descriptors else _IFF_TUN_EXCL))
            undo.callback(os.close, descriptor)
            descriptors.append(descriptor)
            # Any user may add a queue to a tap without an owner, and so read its traffic.
            fcntl.ioctl(descriptor, _TUNSETOWNER, 0)
        undo.pop_all()
    return tuple(descriptors)


def open_vhosts(count: int) -> tuple[int, ...]:
    """Return *count* descriptors of vhost-net, or none if this host does not offer it."""
    descriptors: list[int] = []
    try:
        for _ in range(count):
            descriptor = os.open(_VHOST_DEVICE, os.O_RDWR | os.O_CLOEXEC)
            descriptors.append(descriptor)
    except OSError:
        for descriptor in descriptors:
            os.close(descriptor)
        return ()
    return tuple(descriptors)


def _open_queue(name: str, flags: int) -> tuple[int, str]:
    """Create a tap device or add a queue to it; return the descriptor and the tap's name."""
    try:
        with open(_TUN_DEVICE, "r+b", buffering=0) as device:
            request = _FLAGS.pack(name.encode(), _IFF_TAP | _IFF_NO_PI | _IFF_VNET_HDR | flags)
            given, _ = _FLAGS.unpack(fcntl.ioctl(device, _TUNSETIFF, request))
            return os.dup(device.fileno()), given.rstrip(b"\0").decode()
    except PermissionError as exc:
        raise VmUnavailableError(
            "cannot create a tap device",
            why=f"CAP_NET_ADMIN and access to {_TUN_DEVICE} are required: {exc.strerror}",
            remedy="run the node as root, or with this release's systemd units, which include "
            "novacron-network.service; grant both to a container",
        ) from exc
    except OSError as exc:
        if exc.errno == errno.EBUSY:
            raise TapExistsError(f"the interface {name} already exists") from exc
        missing = exc.errno in (errno.ENOENT, errno.ENODEV)
        raise VmUnavailableError(
            "cannot create a tap device",
            why=f"{_TUN_DEVICE}: {exc.strerror}",
            remedy="run `modprobe tun` on the host and restart the node; pass the device to a container"
            if missing
            else "",
        ) from exc


def attach(tap: str, bridge: str) -> None:
    """Put a tap on *bridge*, which retains its MTU and MAC address. Raises VmError."""
    try:
        _attach_tap_to_bridge(tap.encode(), bridge.encode())
    except OSError as exc:
        raise _bridge_attach_error(bridge, exc) from exc


def set_up(tap: str) -> None:
    """Let a tap pass traffic. Raises VmUnavailableError."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as control:
            fcntl.ioctl(control, _SIOCSIFFLAGS, _FLAGS.pack(tap.encode(), _IFF_UP | _IFF_MULTICAST))
    except OSError as exc:
        raise VmUnavailableError(f"cannot bring the tap device {tap} up", why=str(exc)) from exc


def _attach_tap_to_bridge(tap: bytes, bridge: bytes) -> None:
    # These ioctls work on any socket family, and the service's unit of older releases has only AF_UNIX.
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as control:

        def read_bridge_mac() -> bytes:
            found = fcntl.ioctl(control, _SIOCGIFHWADDR, _MAC.pack(bridge, 0, b""))
            return bytes(_MAC.unpack(found)[2])

        # Unless set explicitly, a bridge has the lowest MTU and the lowest MAC address of its
        # ports.
        _, mtu = _NUMBER.unpack(fcntl.ioctl(control, _SIOCGIFMTU, _NUMBER.pack(bridge, 0)))
        fcntl.ioctl(control, _SIOCSIFMTU, _NUMBER.pack(tap, mtu))
        fcntl.ioctl(control, _SIOCSIFHWADDR, _MAC.pack(tap, _ARPHRD_ETHER, b"\xfe" + os.urandom(5)))
        before = read_bridge_mac()
        fcntl.ioctl(
            control, _SIOCBRADDIF, _NUMBER.pack(bridge, socket.if_nametoindex(tap.decode()))
        )
        # A bridge without an uplink would still take the tap's address, and change it whenever that VM
        # stops: the other guests would lose the host until their ARP entries expire.
        if any(before) and read_bridge_mac() != before:
            fcntl.ioctl(control, _SIOCSIFHWADDR, _MAC.pack(bridge, _ARPHRD_ETHER, before))


def _bridge_attach_error(bridge: str, exc: OSError) -> VmError:
    if exc.errno == errno.EOPNOTSUPP:
        return VmInvalidError(
            f"cannot connect a VM to {bridge}",
            why=f"{bridge} is not a Linux bridge",
            remedy="choose a bridge from `ip link show type bridge`",
            key="vm.bridges",
        )
    return VmUnavailableError(
        f"cannot connect a VM to {bridge}",
        why=f"the kernel rejected the tap device: {exc.strerror}",
        remedy=f"check the bridge's MTU and port count: ip -d link show {bridge}",
    )
