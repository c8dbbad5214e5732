"""Measures one TCP connection between guests, and one between their hosts."""

from __future__ import annotations

import socket
from ipaddress import IPv6Address
from typing import TYPE_CHECKING, Final

from novacron.orchestration.checks.selftest import load_program, loads, speed_ratios
from novacron.orchestration.checks.selftest.core import ring
from novacron.orchestration.checks.selftest.guests import PROBE, Guest, Guests
from novacron.orchestration.checks.selftest.host_loads import LOOPBACK, HostLoads
from novacron.orchestration.checks.selftest.networks import (
    PORT_DELAY_SECONDS,
    choose_network,
    list_networks,
    plug,
)
from novacron.orchestration.checks.selftest.run import Run
from novacron.orchestration.checks.selftest.speed_verdicts import (
    circumstances_of,
    guest_command,
    guest_rate,
    judge,
    merge,
    require_loads,
)
from novacron.orchestration.networks.records import NODES
from novacron.orchestration.nodes.status import HostStatus
from novacron.vm.networks.drivers import USER_NETWORK

if TYPE_CHECKING:
    from novacron import responses

PORT: Final = 9
"""That of the discard protocol."""
_JOIN_USER_NETWORK: Final = "ip address add 10.0.2.15/24 dev eth0 && ip link set eth0 up"


async def check_network_speed(run: Run, guests: Guests, host_loads: HostLoads) -> None:
    if not run.hosts:
        return
    if (name := await choose_network(run, None)) is None:
        await _check_user_network(run, guests, host_loads)
        return
    networks = await list_networks(run)
    network = next(one for one in networks if one["name"] == name)
    if len(networks) > 1:
        run.results.note_unproved(f"the speed of other guest networks than {name}")
    pairs = ring(run.hosts) or [(run.hosts[0], run.hosts[0])]
    run.results.announce(f"measuring network {name}", len(pairs))
    ends: dict[str, _End] = {}

    async def end_on(host: HostStatus) -> _End:
        if host.id not in ends:
            async with guests.using_resident(host) as guest:
                ends[host.id] = await _End.attach(guest, name)
        return ends[host.id]

    for sender, receiver in pairs:
        names = dict.fromkeys((sender.name, receiver.name))
        with run.results.check("network-speed", *names, subject=name, kind=network["kind"]):
            one = await end_on(sender)
            if receiver != sender:
                await _measure(run, host_loads, network, one, await end_on(receiver))
            else:
                async with guests.temporary("speed", receiver) as second:
                    await _measure(run, host_loads, network, one, await _End.attach(second, name))
        run.results.advance()


class _End:
    """A guest with a link-local address, which can conflict with none of the operator's."""

    def __init__(self, guest: Guest, mac: str, nic: str) -> None:
        self.guest = guest
        self.nic = nic
        octets = bytes.fromhex(mac.replace(":", ""))
        identifier = bytes([octets[0] ^ 2, *octets[1:3], 0xFF, 0xFE, *octets[3:]])
        self.address = IPv6Address(b"\xfe\x80" + bytes(6) + identifier)

    @classmethod
    async def attach(cls, guest: Guest, network: str) -> _End:
        await require_loads(guest)
        mac = await plug(guest, network)
        return cls(guest, mac, (await guest.match(f"{PROBE} link {mac}", r"eth\d+"))[0])


async def _start_sink(guest: Guest, address: str) -> None:
    """Anew for each measurement, because the program's life is limited."""
    sink = guest_command(["sink", address, str(PORT)])
    await guest.shell(
        "killall -q loads; while pidof loads >/dev/null; do usleep 20000; done; rm -f /run/sink; "
        f"{sink} >/run/sink 2>&1 </dev/null & "
        f"until [ -s /run/sink ]; do usleep 20000; done; grep -qx {PORT} /run/sink || ! cat /run/sink"
    )


async def _measure(
    run: Run, host_loads: HostLoads, network: responses.GuestNetwork, sender: _End, receiver: _End
) -> None:
    hosts, rates, rounds = (sender.guest.host, receiver.guest.host), [], []
    await _start_sink(receiver.guest, "::")
    arguments = loads.send_arguments(f"{receiver.address}%{sender.nic}", PORT, PORT_DELAY_SECONDS)
    for _ in range(loads.ROUNDS):
        rounds.append(await host_loads.network(*hosts))
        rates.append(await guest_rate(sender.guest, arguments))
    records = run.context.cluster.view(NODES)
    without_vhost = {
        host.name for host in hosts if host.id in records and not records[host.id].vhost_net
    }
    seen = circumstances_of(*hosts)._replace(hosts_without_vhost=sorted(without_vhost))
    subject, remark = (
        speed_ratios.LOOPBACK_NETWORK,
        "between two guests, against the host's loopback",
    )
    if hosts[0] != hosts[1]:
        subject, remark = speed_ratios.NETWORK, ""
        seen = seen._replace(is_encrypted=network["encrypted"], bridge=network["bridge"] or "")
    names = dict.fromkeys(host.name for host in hosts)
    check = run.results.check(subject.check, *names, subject=network["name"], kind=network["kind"])
    judge(check, subject, {"send": rates}, merge(rounds), seen, remark)


async def _check_user_network(run: Run, guests: Guests, host_loads: HostLoads) -> None:
    """Without a guest network, a published port is the only way into a new VM."""
    run.results.announce("measuring the user network")
    run.results.note_unproved("the speed between guests, which takes a guest network")
    host = run.hosts[0]
    with run.results.check("network-speed", host.name, subject=USER_NETWORK) as check:
        if host.id != run.context.own.id:
            check.end("left_out", "network.none", "there is no guest network")
            return
        with socket.create_server((LOOPBACK, 0)) as free:
            port = free.getsockname()[1]
        publish = ({"host_address": LOOPBACK, "host_port": port, "guest_port": PORT},)
        async with guests.temporary("speed", host, publish=publish) as guest:
            await require_loads(guest)
            await guest.shell(_JOIN_USER_NETWORK)
            await _start_sink(guest, "10.0.2.15")
            rates, rounds = [], []
            for _ in range(loads.ROUNDS):
                rounds.append(await host_loads.network(host, host))
                rates.append(await load_program.rate(loads.send_arguments(LOOPBACK, port)))
        seen = circumstances_of(host)._replace(is_user_network=True)
        remark = "into a published port, against the host's loopback"
        judge(check, speed_ratios.LOOPBACK_NETWORK, {"send": rates}, merge(rounds), seen, remark)
