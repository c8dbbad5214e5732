"""Isolates the guest bridges on every node, and runs the gateways whose leases this node holds.

The order of the steps keeps a handover free of TCP resets: the rules that shield an address are
loaded before the host gets it, and stay until the host has lost it.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address, ip_interface
from pathlib import Path
from typing import Final

from novacron.pacing import clock
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.networks.description import (
    BRIDGE_PREFIX,
    HostDescription,
    Lan,
    bridge_name,
    gateway_mac,
)
from novacron.vm.networks.kernel import conntrack, docker, isolation, nat
from novacron.vm.networks.kernel.announcements import announce
from novacron.vm.networks.kernel.commands import run
from novacron.vm.networks.kernel.dnsmasq import Dnsmasq, files_directory
from novacron.vm.networks.kernel.forwarding import Forwarding
from novacron.vm.networks.kernel.gateway_plan import GatewayPlan, plan_gateway
from novacron.vm.networks.kernel.host_changes import HostChanges
from novacron.vm.networks.kernel.host_interfaces import (
    Interface,
    read_interfaces,
    read_sysctl,
    write_sysctl,
)
from novacron.vm.networks.kernel.nftables import Table

log = logging.getLogger("novacron.network-service")

_KERNEL_LEASE_SECONDS: Final = 600.0  # the most that a gateway outlasts its service
_ANNOUNCEMENT_DELAYS_SECONDS: Final = (0.0, 0.2, 1.0, 3.0, 7.0)
_RECHECK_SECONDS: Final = 10.0  # for damage that only another process can detect
_TABLE: Final = "novacron-gateway"  # in the families arp and bridge
_OUTSIDE: Final = "outside_addresses"  # "ADDRESS INTERFACE" for each that was added


class Gateways:
    """The gateways of the calling thread's network namespace.

    A gateway is active while it is described and its lease is unexpired. A new object adopts the
    active ones without a gap if it gets their deadlines before its first :meth:`sync`.
    """

    def __init__(self, state_directory: Path) -> None:
        self._changes = HostChanges(state_directory / "host-changes.json")
        self._forwarding = Forwarding(self._changes)
        self._files = files_directory(state_directory)
        self._inet = Table("inet", "novacron")
        self._arp = Table("arp", _TABLE)
        self._bridge = Table("bridge", _TABLE)
        self._servers = {
            int(path.name.removeprefix("dnsmasq-")): Dnsmasq(path)
            for path in self._files.glob("dnsmasq-*")
        }
        self._description: HostDescription | None = None
        self._deadlines: dict[int, float] = {}
        self._active: dict[int, GatewayPlan] = {}
        self._announcements: dict[int, list[float]] = {}
        self._may_be_gateway = True  # until the host has been inspected
        self._leases_written_at = self._docker_checked_at = -math.inf

    def sync(self, description: HostDescription) -> dict[int, VmError]:
        """Make the host match *description*, whose links exist; return problems by network id.

        Raises VmUnavailableError if the bridges cannot be isolated.
        """
        before = self._description or HostDescription()
        for ended in _gateway_ids(before) - _gateway_ids(description):
            self._deadlines.pop(ended, None)  # a later term needs a lease of its own
        if _has_bridges(before) != _has_bridges(description):
            self.recheck()
        self._description = description
        problems: dict[int, VmError] = {}
        with _os_errors():
            self._sync_gateways(description, problems)
        if clock.boot() >= self._docker_checked_at + _RECHECK_SECONDS:
            with _noting(problems, *(network.id for network in description.private_networks())):
                docker.sync_forward_rules(wanted=_has_bridges(description))
                self._docker_checked_at = clock.boot() if _has_bridges(description) else math.inf
        return problems

    def renew(self, deadlines: Mapping[int, float]) -> None:
        """Set the ends of these networks' leases (CLOCK_BOOTTIME); a past one withdraws the gateway.

        Raises VmUnavailableError.
        """
        now = clock.boot()
        for network, deadline in deadlines.items():
            if self._deadlines.get(network, 0) <= now < deadline:
                self._active.pop(network, None)  # another node may have served meanwhile
            self._deadlines[network] = deadline
        if self._description is None:
            return
        if self._leased(self._description) == set(self._active):
            # If the tables or a bridge are gone, the full procedure below restores them.
            with contextlib.suppress(VmError, OSError):
                if self._active:
                    self._write_leases(list(self._active.values()))
                    self._write_addresses(list(self._active.values()))
                return
        self._leases_written_at = -math.inf
        self.sync(self._description)

    def active_plan(self, network: int) -> GatewayPlan | None:
        return self._active.get(network)

    def recheck(self) -> None:
        """Make the next :meth:`sync` examine the host's forward chain."""
        self._docker_checked_at = -math.inf

    def isolates(self) -> bool:
        """Return whether the rules that keep guests from the host are loaded."""
        return self._inet.is_loaded()

    def next_expiry(self) -> float | None:
        """Return when :meth:`sync` is due, to withdraw a gateway or to repeat an announcement."""
        times = [self._deadlines.get(network, 0) for network in self._active]
        return min([*times, *(due[0] for due in self._announcements.values() if due)], default=None)

    def _leased(self, description: HostDescription) -> set[int]:
        return {network for network in _gateway_ids(description) if self._remaining(network) > 0}

    def _remaining(self, network: int) -> float:
        return min(self._deadlines.get(network, 0) - clock.boot(), _KERNEL_LEASE_SECONDS)

    def _sync_gateways(self, description: HostDescription, problems: dict[int, VmError]) -> None:
        inspect = self._may_be_gateway or _gateway_ids(description)
        interfaces = read_interfaces() if inspect else []
        self._may_be_gateway = True
        plans = self._plan(description, interfaces, problems)
        previous, self._active = self._active, {}
        pending, self._announcements = self._announcements, {}
        self._withdraw_others(plans, interfaces)
        transit_rules = self._forwarding.prepare(plans, interfaces)
        rewritten = self._write_tables(description, plans, interfaces, transit_rules)
        ended = set(previous) - {plan.network.id for plan in plans}
        overdue = clock.boot() >= self._leases_written_at + _RECHECK_SECONDS
        if rewritten or ended or (plans and overdue):
            self._write_leases(plans)
        by_name = {interface.name: interface for interface in interfaces}
        changed = []
        for plan in plans:
            network = plan.network.id
            with _noting(problems, network):
                old = previous.get(network)
                if old is None or not _is_in_place(plan, by_name):
                    self._activate(plan, plans, by_name[plan.bridge])
                    pending[network] = [
                        clock.boot() + delay for delay in _ANNOUNCEMENT_DELAYS_SECONDS
                    ]
                    changed.append(plan)
                elif (plan.forwards, set(plan.outside)) != (old.forwards, set(old.outside)):
                    changed.append(plan)
                if overdue:
                    self._write_addresses([plan])
                self._active[network] = plan
                self._announcements[network] = _announce(plan, pending.get(network, []))
        with _noting(problems, *self._active):
            self._forwarding.enable(plans)
        self._sync_servers(description, problems)
        for plan in changed:  # last, because it takes long with many connections
            with _noting(problems, plan.network.id):
                conntrack.refresh_connections(plan)
        self._may_be_gateway = bool(plans)

    def _plan(
        self,
        description: HostDescription,
        interfaces: Sequence[Interface],
        problems: dict[int, VmError],
    ) -> list[GatewayPlan]:
        """Return the plans of the gateways that should be active."""
        taken = {address.ip for interface in interfaces for address in interface.addresses}
        taken -= {ip_address(entry.split()[0]) for entry in self._changes.get(_OUTSIDE)}
        taken |= {peer.address for peer in description.peers}
        plans = []
        for network in description.private_networks():
            if network.gateway is None:
                continue
            plan = plan_gateway(network, network.gateway, interfaces, taken)
            taken |= set(plan.outside)
            if not any(interface.name == plan.bridge for interface in interfaces):
                problems[network.id] = VmUnavailableError(
                    f"cannot be the gateway of network {network.name}",
                    why=f"its bridge {plan.bridge} does not exist",
                )
                continue
            if plan.problem is not None:
                problems[network.id] = plan.problem
            if self._remaining(network.id) > 0:
                plans.append(plan)
        return plans

    def _withdraw_others(
        self, plans: Sequence[GatewayPlan], interfaces: Sequence[Interface]
    ) -> None:
        """Take from the host every address that a gateway had and *plans* do not list."""
        outside = [f"{a} {interface.name}" for p in plans for a, interface in p.outside.items()]
        obsolete = set(self._changes.get(_OUTSIDE)) - set(outside)
        kept = {plan.bridge: plan.bridge_addresses for plan in plans}
        commands = [
            f"address delete {address} dev {interface.name}"
            for interface in interfaces
            for address in interface.addresses
            if f"{address.ip} {interface.name}" in obsolete and address.network.num_addresses == 1
        ]
        for bridge in filter(_has_gateway_mac, interfaces):
            commands += [
                f"address delete {address} dev {bridge.name}"
                for address in bridge.addresses
                if address not in kept.get(bridge.name, ())
            ]
            if bridge.name not in kept:
                commands.append(f"link set {bridge.name} address fe:{os.urandom(5).hex(':')}")
        try:
            _ip(commands)
        except VmError:
            # The kernel may just have removed an address whose lifetime ended.
            if (current := read_interfaces()) == list(interfaces):
                raise
            self._withdraw_others(plans, current)
        self._changes.set(_OUTSIDE, outside)

    def _write_tables(
        self,
        description: HostDescription,
        plans: Sequence[GatewayPlan],
        interfaces: Sequence[Interface],
        transit_rules: Sequence[str],
    ) -> bool:
        if not _has_bridges(description):
            for table in (self._inet, self._arp, self._bridge):
                table.remove()
            return False
        switches = {4: "bridge/bridge-nf-call-iptables", 6: "bridge/bridge-nf-call-ip6tables"}
        br_netfilter = [version for version, path in switches.items() if read_sysctl(path) == "1"]
        inet = isolation.inet_text(description, plans, (i.name for i in interfaces), transit_rules)
        written = [
            self._bridge.sync("\n".join(isolation.bridge_text(description))),
            self._inet.sync("\n".join([*inet, *nat.translation_text(plans, br_netfilter)])),
            self._arp.sync("\n".join(isolation.arp_text(plans))),
        ]
        return any(written)

    def _write_leases(self, plans: Sequence[GatewayPlan]) -> None:
        """Tell the kernel and the servers when to stop, in case this process cannot."""
        if self._description is None or not _has_bridges(self._description):
            return
        bridges, macs = "inet novacron leased", f"bridge {_TABLE} leased"
        addresses = {4: f"arp {_TABLE} leased_addresses", 6: "inet novacron leased_addresses"}
        lines = [f"flush set {name}" for name in (bridges, macs, *addresses.values())]
        for plan in plans:
            network = plan.network.id
            seconds, milliseconds = divmod(max(1, int(self._remaining(network) * 1000)), 1000)
            elements = [(bridges, f'"{plan.bridge}"'), (macs, gateway_mac(network))]
            elements += [(addresses[address.version], str(address)) for address in plan.outside]
            lines += [
                f"add element {name} {{ {element} timeout {seconds}s{milliseconds}ms }}"
                for name, element in elements
            ]
            if network in self._servers:
                self._servers[network].extend(self._remaining(network))
        run("nft", "-f", "-", stdin="\n".join(lines) + "\n")
        self._leases_written_at = clock.boot()

    def _write_addresses(self, plans: Sequence[GatewayPlan]) -> None:
        commands = []
        for plan in plans:
            seconds = max(1, math.ceil(self._remaining(plan.network.id)))
            for address in plan.bridge_addresses:
                # dnsmasq would advertise the lifetime of the link-local address as that of DNS.
                lifetime = "forever" if address.version == 6 and address.is_link_local else seconds
                commands.append(
                    f"address replace {address} dev {plan.bridge} valid_lft {lifetime} "
                    f"preferred_lft {lifetime}{' nodad' if address.version == 6 else ''}"
                )
            # The host never chooses such an address as its source: alone in its subnet, and deprecated.
            commands += [
                f"address replace {ip_interface(outside)} dev {interface.name} valid_lft {seconds} "
                f"preferred_lft 0{' nodad noprefixroute' if outside.version == 6 else ''}"
                for outside, interface in plan.outside.items()
            ]
        _ip(commands)

    def _activate(self, plan: GatewayPlan, plans: Sequence[GatewayPlan], bridge: Interface) -> None:
        # Guests could not answer an ARP request from another of the host's addresses.
        write_sysctl(f"ipv4/conf/{plan.bridge}/arp_announce", "2")
        if any(router.version == 6 for router in plan.network.routers):
            for name, value in (("accept_ra", "0"), ("addr_gen_mode", "1"), ("disable_ipv6", "0")):
                write_sysctl(f"ipv6/conf/{plan.bridge}/{name}", value)
        self._forwarding.enable(plans)
        self._write_leases(plans)
        if not _has_gateway_mac(bridge):
            commands = [f"address flush dev {plan.bridge}"] if bridge.addresses else []
            _ip([*commands, f"link set {plan.bridge} address {gateway_mac(plan.network.id)}"])
        self._write_addresses([plan])

    def _sync_servers(self, description: HostDescription, problems: dict[int, VmError]) -> None:
        for network in set(self._servers) - set(self._active):
            self._servers[network].stop()
            del self._servers[network]
        for network, plan in self._active.items():
            server = self._servers.setdefault(network, Dnsmasq(self._files / f"dnsmasq-{network}"))
            with _noting(problems, network):
                server.sync(plan, description.private_networks(), self._remaining(network))


def _ip(commands: Sequence[str]) -> None:
    if commands:
        run("ip", "-batch", "-", stdin="\n".join(commands) + "\n")


def _gateway_ids(description: HostDescription) -> set[int]:
    return {network.id for network in description.private_networks() if network.gateway}


def _has_bridges(description: HostDescription) -> bool:
    return any(not isinstance(n, Lan) or n.vlan is not None for n in description.networks)


def _has_gateway_mac(interface: Interface) -> bool:
    number = interface.name.removeprefix(BRIDGE_PREFIX)
    is_ours = interface.is_guest_bridge and number.isdecimal() and int(number) < 2**24
    return is_ours and interface.mac == gateway_mac(int(number))


def _is_in_place(plan: GatewayPlan, interfaces: Mapping[str, Interface]) -> bool:
    bridge = interfaces[bridge_name(plan.network.id)]
    return (
        _has_gateway_mac(bridge)
        and all(address in bridge.addresses for address in plan.bridge_addresses)
        and all(ip_interface(a) in interface.addresses for a, interface in plan.outside.items())
    )


def _announce(plan: GatewayPlan, times: list[float]) -> list[float]:
    """Announce the gateway's addresses if one of *times* has come; return the others."""
    now = clock.boot()
    if times and times[0] <= now:
        mac = gateway_mac(plan.network.id)
        addresses = [(plan.bridge, mac, address.ip) for address in plan.bridge_addresses]
        addresses += [(i.name, i.mac, address) for address, i in plan.outside.items()]
        for interface, source, address in addresses:
            try:
                announce(interface, source, address, router=interface == plan.bridge)
            except OSError as exc:
                log.warning("cannot announce %s on %s: %s", address, interface, exc)
    return [due for due in times if due > now]


@contextlib.contextmanager
def _os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        raise VmUnavailableError("cannot set up the gateways", why=str(exc)) from exc


@contextlib.contextmanager
def _noting(problems: dict[int, VmError], *networks: int) -> Iterator[None]:
    """Record an error of the block as the problem of *networks*, so that the others still work."""
    try:
        with _os_errors():
            yield
    except VmError as error:
        problems.update(dict.fromkeys(networks, error))
