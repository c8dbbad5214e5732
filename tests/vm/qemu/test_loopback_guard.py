"""The library that keeps QEMU away from loopback, in a program that makes libslirp's calls."""

import json
import os
import subprocess
import sys

import pytest

from novacron.vm.qemu import loopback_guard
from novacron.vm.qemu.launcher import Launch

# Each target is a server of this program, in a network namespace of its own.
PROGRAM = """
import json, socket

def family(address):
    return socket.AF_INET6 if ":" in address else socket.AF_INET

def allowed(call, *arguments):
    try:
        call(*arguments)
    except ConnectionRefusedError:
        return False
    return True

listeners = [
    socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
    for port in (53, 80)
]
found = []
for address in ("127.0.0.1", "127.0.0.53", "0.0.0.0", "::1", "::", "::ffff:127.0.0.1", "10.1.1.1"):
    for port in (53, 80):
        tcp, udp = (socket.socket(family(address), kind) for kind in (1, 2))
        if allowed(tcp.connect, (address, port)):
            found.append(f"tcp {address} {port}")
        if allowed(udp.sendto, b"x", (address, port)):
            found.append(f"udp {address} {port}")

published, client = (socket.socket(type=socket.SOCK_DGRAM) for _ in "ab")
published.bind(("10.1.1.1", 99))
client.bind(("127.0.0.1", 98))
client.sendto(b"request", ("10.1.1.1", 99))
assert not allowed(published.sendto, b"early", ("127.0.0.1", 98))
published.sendto(*published.recvfrom(9))
assert client.recv(9) == b"request"
assert not allowed(published.sendto, b"other", ("127.0.0.1", 97))
assert not allowed(published.sendmsg, [b"other"], [], 0, ("127.0.0.2", 98))
print(json.dumps(found))
"""


@pytest.mark.root("creates namespaces")
def test_only_the_resolver_and_clients_are_reached_on_loopback(tmp_path):
    (tmp_path / "resolv.conf").write_text("#nameserver 127.0.0.1\nnameserver\t127.0.0.53\n")
    script = (
        "ip link set lo up; ip address add 10.1.1.1 dev lo; "
        'mount --bind resolv.conf /etc/resolv.conf; LD_PRELOAD="$0" exec "$@"'
    )
    command = ["unshare", "-nm", "sh", "-ec", script, loopback_guard.LIBRARY]
    output = subprocess.check_output([*command, sys.executable, "-c", PROGRAM], cwd=tmp_path)
    reached = ("127.0.0.53 53", "10.1.1.1 53", "10.1.1.1 80")
    assert json.loads(output) == [f"{kind} {end}" for end in reached for kind in ("tcp", "udp")]
    assert os.path.exists(tmp_path / loopback_guard.MARKER)


async def test_a_launcher_that_cannot_preload_still_starts_vms(launcher, monkeypatch):
    launch = Launch("vm", ("true",), "/")
    async with loopback_guard.guarded(launch, launcher) as guarded:
        assert guarded.preload is not None
    monkeypatch.setattr(loopback_guard, "FIRST_LAUNCHER_VERSION", 1000)
    async with loopback_guard.guarded(launch, launcher) as guarded:
        assert guarded == launch
