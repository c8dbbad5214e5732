"""Hosts as network namespaces with a reconciler each, and guests as the descriptors of taps."""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import select
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.lab.netns import Lab
from novacron.vm.errors import VmError
from novacron.vm.networks.description import HostDescription, Port, PrivateNetwork
from novacron.vm.networks.kernel.reconciler import Reconciler
from tests.waiting import DEADLINE

DEADLINE_SECONDS = DEADLINE
_VNET_HEADER = bytes(10)
_EXPERIMENTAL_ETHERTYPE = b"\x88\xb5"


def private(id: int, *, encrypted: bool = False, mtu: int = 1370) -> PrivateNetwork:
    routers = (f"10.20.{id}.1/24",)
    return PrivateNetwork(id=id, name=f"net{id}", mtu=mtu, encrypted=encrypted, routers=routers)


def port(network: int, number: int) -> Port:
    return Port(network=network, mac=f"52:54:00:00:00:{number:02x}", anti_spoofing=False)


@contextlib.contextmanager
def as_user(name: str) -> Iterator[None]:
    os.seteuid(pwd.getpwnam(name).pw_uid)
    try:
        yield
    finally:
        os.seteuid(0)


class Guest:
    """Sends and receives Ethernet frames as QEMU would."""

    def __init__(self, port: Port, taps: tuple[int, ...], vhosts: tuple[int, ...]) -> None:
        self.mac, self.taps, self.vhosts = bytes.fromhex(port.mac.replace(":", "")), taps, vhosts
        self._open = [*taps, *vhosts]
        self._received = b""

    def close(self) -> None:
        while self._open:
            os.close(self._open.pop())

    def send(self, payload: bytes, to: bytes = b"\xff" * 6) -> None:
        frame = to + self.mac + _EXPERIMENTAL_ETHERTYPE + payload.ljust(46)
        os.write(self.taps[0], _VNET_HEADER + frame)

    def has_received(self, payload: bytes, wait_seconds: float = 0) -> bool:
        while payload not in self._received:
            if not (ready := select.select(self.taps, [], [], wait_seconds)[0]):
                return False
            self._received += os.read(ready[0], 65536)
        return True

    def reach(self, other: Guest, payload: bytes = b"", *, unicast: bool = False) -> bytes:
        """Send a frame until *other* has it; return its payload."""
        payload += os.urandom(16)
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not other.has_received(payload):
            assert time.monotonic() < deadline, "the frame did not arrive"
            self.send(payload, *([other.mac] if unicast else []))
            other.has_received(payload, 0.2)
        return payload


class Host:
    def __init__(self, lab: Lab, label: str, directory: Path) -> None:
        self._lab, self.namespace = lab, lab.namespace(label)
        self.directory = directory / label
        self.directory.mkdir()
        self.reconciler = Reconciler(self.directory, self.directory)
        lab.enter(contextlib.closing(self))

    def close(self) -> None:
        self.reconciler.close()

    def restart(self) -> None:
        self.close()
        self.reconciler = Reconciler(self.directory, self.directory)
        with self.namespace.entered():
            self.reconciler.restore()

    def apply(self, allowed: tuple[str, ...] = (), **fields: Any) -> dict[int, VmError]:
        with self.namespace.entered():
            return self.reconciler.apply(HostDescription(**fields).model_dump_json(), allowed)

    def repair(self) -> None:
        with self.namespace.entered():
            self.reconciler.repair()

    def plug(self, port: Port, queues: int = 1) -> Guest:
        with self.namespace.entered():
            guest = Guest(port, *self.reconciler.open_port(port.mac, queues))
        return self._lab.enter(contextlib.closing(guest))

    def links(self) -> dict[str, Any]:
        listed = json.loads(self.namespace.run(["ip", "-json", "-details", "address"]))
        return {link["ifname"]: link for link in listed}

    def tunnel_entries(self, device: str) -> set[tuple[str, str]]:
        listed = json.loads(self.namespace.run(["bridge", "-json", "fdb", "show", "dev", device]))
        return {(entry["mac"], entry["dst"]) for entry in listed if "dst" in entry}
