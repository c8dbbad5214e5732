"""A guest on the user network, and what its host serves on loopback."""

import select
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from guest.build import build
from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.qemu import loopback_guard
from tests.orchestration.qemu_host import MIB, Host, boot, create, ended, shell
from tests.orchestration.twins import Switchboard
from tests.vm_names import vm_named

KNOCK = "nc {} 8000 </dev/null 2>&1 || true"


def why_open(parts):
    vm = vm_named(parts.inventory, "web")
    return loopback_guard.why_open(vm, parts.hypervisor.directory(vm.id))


def datagram_server(address, port):
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((address, port))
    server.setblocking(False)
    return server


async def query_reaches(server, parts, target):
    """Wait until a DNS query that the guest sends to *target* arrives at *server*."""
    await shell(parts, f"nslookup -type=a example.test {target} >/dev/null 2>&1 &")
    await trio.lowlevel.wait_readable(server)
    assert b"example" in server.recv(512)


async def check_guest(a, b):
    listener = socket.create_server(("::", 8000), family=socket.AF_INET6, dualstack_ipv6=True)
    resolver, private = datagram_server("127.0.0.53", 53), datagram_server("127.0.0.1", 53)
    client = datagram_server("127.0.0.1", 6000)
    publish = [{"protocol": "udp", "host_port": 5000, "guest_port": 5000}]
    vm = await boot(a, memory_bytes=128 * MIB, publish=publish)
    while "default" not in await shell(a, "ip route"):
        await trio.sleep(0.1)
    # Without a loopback of its own, the guest sends 127.0.0.1 to its gateway.
    await shell(a, "ip address flush lo; sysctl -w net.ipv4.conf.all.route_localnet=1")
    for address in "10.0.2.2", "127.0.0.1":
        assert "refused" in await shell(a, KNOCK.format(address))
    await shell(a, "nslookup -type=a example.test 10.0.2.2 >/dev/null 2>&1 &")
    await query_reaches(resolver, a, "10.0.2.3")
    # The guest has no UDP server, so its reply is a query from the published port.
    await shell(a, "echo 5000 5000 >/proc/sys/net/ipv4/ip_local_port_range")
    client.sendto(b"request", ("127.0.0.1", 5000))
    await query_reaches(client, a, "10.0.2.2:6000")
    async with await a.power.guest_of(vm).connect_port(80) as stream:
        await stream.send_all(b"GET / HTTP/1.0\r\n\r\n")
        assert (await stream.receive_some()).startswith(b"HTTP")
    # Both nodes are on one host, where only one can publish the port.
    await a.power.guest_of(vm).execute(
        "human-monitor-command", {"command-line": "hostfwd_remove net0 udp:127.0.0.1:5000"}
    )
    await ended(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
    assert "refused" in await shell(b, KNOCK.format("10.0.2.2"))
    assert not why_open(b)
    assert not select.select([listener, private], [], [], 0)[0]


async def main(*roots):
    board, (first, second) = Switchboard(), (Host(Path(root)) for root in roots)
    first.peers, second.peers = board.node("a"), board.node("b")
    with trio.fail_after(280):
        async with first.running() as a, second.running() as b:
            await check_guest(a, b)


@pytest.mark.slow
@pytest.mark.root("creates namespaces")
def test_a_new_vm_is_kept_out_also_after_a_migration(hosts, tmp_path, repository):
    build(print)  # It may need the network.
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.53\n")
    # A process of its own, since Trio starts programs from threads that outlive a test.
    script = 'ip link set lo up; mount --bind "$0" /etc/resolv.conf; exec "$@"'
    isolated = ["unshare", "-nm", "sh", "-ec", script, tmp_path / "resolv.conf"]
    roots = [host.root for host in hosts]
    subprocess.run([*isolated, sys.executable, "-m", __name__, *roots], cwd=repository, check=True)


async def test_a_vm_that_is_open_against_its_setting_says_so(host):
    async with host.running() as parts:
        vm = await create(parts, "web", host_loopback=True)
        assert not (parts.hypervisor.directory(vm.id) / loopback_guard.MARKER).exists()
        assert not why_open(parts)
        await parts.vms.edit(EditVm(vm="web", host_loopback=False))
        assert vm_named(parts.inventory, "web").restart_needed
        assert "restart" in why_open(parts)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
