"""The model's guest answers on a NIC with any receive ring that the product offers."""

from __future__ import annotations

import socket
import subprocess
import time
from pathlib import Path
from select import select

import pytest

from novacron.vm.settings import NIC_RINGS
from tests.model.cluster.witness import build_image
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow

GUEST_MAC, OWN_MAC = bytes.fromhex("52540000000a"), bytes.fromhex("525400000001")
ARP_REQUEST = bytes.fromhex("0806 0001 0800 06 04 0001")


@pytest.mark.parametrize("entries", NIC_RINGS)
def test_the_guest_answers_arp(tmp_path: Path, entries: int) -> None:
    own, guests = socket.socketpair(type=socket.SOCK_DGRAM)
    nic = f"virtio-net-pci,netdev=net,mac={GUEST_MAC.hex(':')},rx_queue_size={entries},romfile="
    command = [
        *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-m", "16"),
        *("-drive", f"file={build_image(tmp_path)},format=raw,if=virtio"),
        *("-netdev", f"socket,id=net,fd={guests.fileno()}", "-device", nic),
    ]
    addresses = OWN_MAC + socket.inet_aton("10.20.0.1") + bytes(6) + socket.inet_aton("10.20.0.10")
    request = (GUEST_MAC + OWN_MAC + ARP_REQUEST + addresses).ljust(60, b"\0")
    own.settimeout(DEADLINE)
    give_up = time.monotonic() + DEADLINE
    with own, guests, subprocess.Popen(command, pass_fds=[guests.fileno()]) as qemu:
        try:
            answers = 0
            while answers < 3:
                assert time.monotonic() < give_up, "the guest does not answer"
                own.send(request)  # QEMU drops frames while the guest resets its NIC.
                if select([own], [], [], 0.5)[0]:
                    assert own.recv(100)[22:28] == GUEST_MAC
                    answers += 1
        finally:
            qemu.kill()
