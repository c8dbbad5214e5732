"""Checks NICs, published ports and firewalls, also on networks that the file has yet to create."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from ipaddress import ip_address, ip_network
from itertools import product
from typing import Any

from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.site import Entry, Site
from novacron.cli.declarative.values import peer_name
from novacron.cli.declarative.vm_changes import attachment
from novacron.cli.vm.nic_options import USER_NETWORK
from novacron.orchestration.networks.addresses import (
    first_free,
    parse_mac,
    parse_one_per_version,
    subnet_of,
    why_not_a_host,
)
from novacron.orchestration.networks.published_ports import check_listen_address
from novacron.orchestration.networks.records import GuestNetwork
from novacron.vm.devices.pci import NIC_SLOTS
from novacron.vm.spec import Publish

_FILTER_FIELDS = {"ips", "anti_spoofing", "limit_bits_per_second"}


class NicChecks:
    def __init__(self, site: Site, cluster: Cluster, networks: Mapping[str, GuestNetwork]) -> None:
        self._site = site
        self._cluster = cluster
        self._networks = networks
        self._unaddressed: set[str] = set()
        self._port_holders: dict[tuple[Any, ...], str] = {}
        self._new_nics: dict[str, list[Entry]] = {}
        self._holders: dict[str, dict[str, str]] = {}
        """By network, the VM that has or will have each MAC and IP address."""

    def check(self, vm: Entry, current: View) -> int:
        """Report the problems of *vm*, and count its NICs. *current* is empty for a new VM."""
        existing = [*map(attachment, current.get("nics", ()))]
        places = [*existing]
        default = next((name for name, one in self._networks.items() if one.default), None)
        if default and not current and "nics" not in vm:
            vm["nics"] = [nic := Entry("", vm.line)]
            nic["network"] = default
        for nic in vm.get("nics", ()):
            with self._site.checking(nic.line):
                if nic.get("network", USER_NETWORK) == USER_NETWORK and nic.keys() & _FILTER_FIELDS:
                    raise ValueError("ips, anti_spoofing and rate_limit need a guest network")
                self._check_trunk(nic, current)
                if attachment(nic) in existing:
                    existing.remove(attachment(nic))
                else:
                    places.append(attachment(nic))
                    self._check_new_nic(vm, nic, places, is_new_vm=not current)
        if not current and not places:
            if "nics" in vm:
                self._site.report(
                    vm.line_of("nics"), "a new VM needs a NIC; omit nics for the default"
                )
            places = [USER_NETWORK]
        if vm.get("host_loopback") and USER_NETWORK not in places:
            self._site.report(
                vm.line_of("host_loopback"), "host_loopback needs a NIC on the network user"
            )
        joined = [self._networks[name] for name in places if name in self._networks]
        is_private = any(one.kind == "private" for one in joined)
        if not is_private and not any(
            nic.get("ips") for one in (vm, current) for nic in one.get("nics", ())
        ):
            self._unaddressed.add(vm.name.lower())
        if vm.get("publish") and vm["publish"] != current.get("publish"):
            with self._site.checking(vm.line_of("publish")):
                _check_ports(vm["publish"], joined, USER_NETWORK in places)
                self._claim_ports(vm, current, on_gateway=is_private)
        with self._site.checking(vm.line_of("firewall"), "firewall: "):
            self._check_firewall(vm.get("firewall", {}), joined)
        return len(places)

    def _check_trunk(self, nic: Entry, current: View) -> None:
        same = (one for one in current.get("nics", ()) if attachment(one) == attachment(nic))
        wanted = {"anti_spoofing": True, **next(same, {}), **nic}
        if not wanted.get("trunk"):
            return
        if nic.get("network", USER_NETWORK) == USER_NETWORK:
            raise ValueError("trunk needs a lan")
        network = self._network(nic["network"])
        if network.kind != "lan" or network.vlan is not None:
            raise ValueError("trunk needs a lan without a vlan")
        if wanted["anti_spoofing"]:
            raise ValueError("trunk needs anti_spoofing: false")

    def _claim_ports(self, vm: Entry, current: View, *, on_gateway: bool) -> None:
        node = None if on_gateway else current.get("node") or vm.get("node")
        for port in vm["publish"]:
            if not (on_gateway or node) and port["host_address"] == "0.0.0.0":
                continue  # The VMs may be placed on different hosts.
            key = (node, port["protocol"], port["host_address"], port["host_port"])
            if key in self._port_holders:
                raise ValueError(
                    f"port {port['host_port']} is also published by {self._port_holders[key]}"
                )
            self._port_holders[key] = vm.name

    def check_peers(self) -> None:
        """After all VMs: a firewall matches a VM by its reserved address."""
        for vm in self._site.vms.values():
            for rule in vm.get("firewall", {}).get("rules", ()):
                name = peer_name(rule, "vm")
                undeclared = () if name in self._site.vms else self._cluster.vms.get(name, ())
                if name in self._unaddressed or any(not one.get("networks") for one in undeclared):
                    self._site.report(
                        vm.line_of("firewall"),
                        f"firewall: {name} has no reserved address in a guest network",
                    )

    def avoid_fixed_addresses(self) -> None:
        """Choose the addresses of new NICs where a node might pick one that a later VM asks for."""
        for name, nics in self._new_nics.items():
            network = self._networks[name]
            if network.kind != "private" or not any(nic.get("ips") for nic in nics):
                continue
            taken = set(self._holders_in(network))
            for nic, subnet in product(nics, map(ip_network, network.subnets)):
                if any(ip_address(one) in subnet for one in nic.get("ips", ())):
                    continue
                if free := first_free(subnet, 0, taken.__contains__):
                    taken.add(free)
                    nic["ips"] = [*nic.get("ips", ()), free]
                else:
                    self._site.report(nic.line, f"the subnet {subnet} has no free address left")

    def _check_new_nic(self, vm: Entry, nic: Entry, places: list[str], *, is_new_vm: bool) -> None:
        if len(places) > len(NIC_SLOTS):
            raise ValueError(f"a VM can have at most {len(NIC_SLOTS)} NICs")
        if places[-1] in places[:-1]:
            raise ValueError(f"{vm.name} already has a NIC on {places[-1]}")
        if "bridge" in nic and is_new_vm and (len(places) > 1 or "mac" in nic):
            raise ValueError("a NIC on a bridge must be the first, and takes no mac; use a lan")
        claims = [parse_mac(nic["mac"], "mac")] if "mac" in nic else []
        if nic.get("network", USER_NETWORK) == USER_NETWORK:
            return
        network = self._network(nic["network"])
        self._new_nics.setdefault(network.name, []).append(nic)
        for address in parse_one_per_version(nic.get("ips", ()), "ips"):
            subnet = subnet_of(network, address.version)
            if subnet is None:
                raise ValueError(f"ips: network {network.name} has no IPv{address.version} subnet")
            if why := why_not_a_host(address, subnet):
                raise ValueError(f"ips: cannot use {address}: {why}")
            claims.append(str(address))
        for claim in claims:
            if (holder := self._holders_in(network).setdefault(claim, vm.name)) != vm.name:
                raise ValueError(f"{claim} is in use by {holder}")

    def _network(self, name: str) -> GuestNetwork:
        if name not in self._networks:
            cause = (
                "invalid"
                if name in self._site.networks
                else "neither in the file nor in the cluster"
            )
            raise ValueError(f"network {name} is {cause}")
        return self._networks[name]

    def _holders_in(self, network: GuestNetwork) -> dict[str, str]:
        name = network.name
        if name not in self._holders:
            nics = (
                self._cluster.get(f"networks/{name}")["nics"]
                if name in self._cluster.networks
                else []
            )
            self._holders[name] = dict.fromkeys(network.gateways, "the gateway") | {
                address: nic["vm"] for nic in nics for address in (nic["mac"], *nic["addresses"])
            }
        return self._holders[name]

    def _check_firewall(self, firewall: View, joined: Sequence[GuestNetwork]) -> None:
        if not joined and (firewall.get("rules") or "deny" in firewall.values()):
            raise ValueError("the VM needs a NIC on a guest network")
        for rule in firewall.get("rules", ()):
            if (name := peer_name(rule, "network")) and not self._network(name).subnets:
                raise ValueError(f"network {name} has no subnet; give the LAN's subnet instead")


def _check_ports(ports: Sequence[View], joined: Sequence[GuestNetwork], has_user_nic: bool) -> None:
    private = next((one for one in joined if one.kind == "private"), None)
    if private is not None:
        for port in ports:
            check_listen_address(
                Publish(**port), private, f"cannot publish port {port['host_port']}"
            )
    elif not has_user_nic:
        raise ValueError("publish needs a NIC on a private network, or on the network user")
