"""Real taps on a bridge in a namespace of its own, in place of those of the network service."""

import fcntl
import os
import socket
import struct

from novacron.vm.networks.messages import PortDescriptors

_TUNSETIFF = 0x400454CA
_TAP_FLAGS = 0x0002 | 0x1000 | 0x4000  # a tap without packet information, with a virtio header
_MULTI_QUEUE = 0x0100
_RARP = 0x8035


class Switch:
    """The bridge has the address 10.9.0.1/24. Taps are opened without leaving this thread."""

    def __init__(self, lab):
        self.namespace = lab.namespace("switch")
        # With a fixed MAC: it would take a tap's, which a restored guest remembers.
        self.namespace.configure(
            "link add br0 address 02:00:00:00:00:01 up type bridge",
            "address add 10.9.0.1/24 dev br0",
        )
        self._count = 0

    async def open_port(self, vm, nic):
        return PortDescriptors(self._create_tap(nic.queues))

    async def open_tap(self, bridge):
        return self._create_tap(1)[0]

    async def open_queues(self, bridge, queues):
        return PortDescriptors(self._create_tap(queues))

    def _create_tap(self, queues):
        self._count += 1
        name = f"tap{self._count}"
        flags = _TAP_FLAGS | (_MULTI_QUEUE if queues > 1 else 0)
        with self.namespace.entered():
            taps = tuple(os.open("/dev/net/tun", os.O_RDWR) for _ in range(queues))
        for tap in taps:
            fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), flags))
        self.namespace.configure(f"link set {name} master br0 up")
        return taps

    def tap_count(self):
        return len(self.namespace.run(["ip", "-o", "link", "show", "master", "br0"]).splitlines())

    def listen_for_announcements(self):
        """A non-blocking socket that receives the RARP frames with which QEMU announces a VM."""
        with self.namespace.entered():
            listener = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
        listener.bind(("br0", _RARP))
        listener.setblocking(False)
        return listener
