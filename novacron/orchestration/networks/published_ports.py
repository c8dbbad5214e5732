"""Checks the ports that a private network's gateway publishes. Any node may become that gateway."""

from __future__ import annotations

from collections.abc import Collection
from ipaddress import ip_address
from typing import Final

from novacron.orchestration.frame.cluster_records import is_released
from novacron.orchestration.networks.addresses import parse_address
from novacron.orchestration.networks.ledger import WILDCARDS, listen_addresses_overlap, port_key
from novacron.orchestration.networks.listeners import HostPort, Listeners
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.parsing.address import join_address
from novacron.parsing.project_names import name_for
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.networks.description import VXLAN_PORT, WIREGUARD_PORT
from novacron.vm.spec import Nic, Publish, Vm

NODE_PORTS: Final = range(7400, 7405)
"""The defaults. Configured ports are found among those in use on the hosts."""
SSH_PORT: Final = 22
_DHCP_PORTS: Final = (67, 547)


async def checked_ports(
    vm: Vm,
    nic: Nic,
    network: GuestNetwork,
    topology: NetworkTopology,
    listeners: Listeners,
    held: Collection[Publish] = (),
) -> tuple[Publish, ...]:
    """Return the ports of a private NIC, normalised; *held* ones were checked earlier.

    Raises VmInvalidError or VmConflictError. The ledger finds the ports of other private NICs.
    """
    if nic.publish:
        await topology.cluster.refresh()
    found: list[Publish] = []
    on_hosts: dict[HostPort, Publish] = {}
    for given in nic.publish:
        what = _what(given, vm)
        text = "127.0.0.1" if given.host_address.lower() == "localhost" else given.host_address
        port = given.model_copy(update={"host_address": str(parse_address(text, what))})
        if any(_ports_overlap(port, other) for other in found):
            raise VmInvalidError(
                what,
                why="the host port is listed twice",
                remedy="map each host port to only one guest port",
            )
        found.append(port)
        check_listen_address(port, network, what)
        if any(port == one.model_copy(update={"guest_port": port.guest_port}) for one in held):
            continue
        if user := _user_of_port(port, vm, topology):
            raise _in_use_error(port, vm, network, user)
        if port.host_address in WILDCARDS and not _is_forwarded_by_own_qemu(port, vm, topology):
            on_hosts[port.protocol, port.host_port] = port
    if used := await listeners.nodes_using(on_hosts):
        first, nodes = min(used.items())
        raise _in_use_error(on_hosts[first], vm, network, f"a process on {', '.join(nodes)}")
    return tuple(found)


def _what(port: Publish, vm: Vm) -> str:
    return f"cannot publish {join_address(port.host_address, port.host_port)} for {vm.name}"


def _in_use_error(port: Publish, vm: Vm, network: GuestNetwork, user: str) -> VmConflictError:
    remedy = "choose another port"
    if port.host_address in WILDCARDS:
        remedy += f", or publish it on an outside address of network {network.name}"
    return VmConflictError(_what(port, vm), why=f"the port is in use by {user}", remedy=remedy)


def _ports_overlap(one: Publish, other: Publish) -> bool:
    return port_key(one) == port_key(other) and listen_addresses_overlap(
        one.host_address, other.host_address
    )


def check_listen_address(port: Publish, network: GuestNetwork, what: str) -> None:
    address = ip_address(port.host_address)
    wildcards = [WILDCARDS[":" in subnet] for subnet in network.subnets]
    usable = [*wildcards, *network.outside_addresses]
    if port.host_address in usable:
        return
    if address.is_loopback:
        why = f"the gateway of network {network.name} publishes the port, and cannot do so on a loopback address"
    elif address.is_unspecified:
        why = f"network {network.name} has no IPv{address.version} subnet"
    else:
        why = f"{address} is not an outside address of network {network.name}, whose gateway may be on any node"
    examples = (f"{join_address(one, port.host_port)}:{port.guest_port}" for one in usable)
    raise VmInvalidError(what, why=why, remedy=f"use --publish {' or '.join(examples)}")


def _user_of_port(port: Publish, vm: Vm, topology: NetworkTopology) -> str:
    """Return what, by the records, publishing *port* would cut off from its clients, if anything."""
    tunnels = (VXLAN_PORT, WIREGUARD_PORT, *_DHCP_PORTS) if port.protocol == "udp" else ()
    if port.host_port in (*NODE_PORTS, *tunnels):
        return "the nodes themselves"
    if port.host_address not in WILDCARDS:
        return ""
    if (port.protocol, port.host_port) == ("tcp", SSH_PORT):
        return "SSH on the hosts"
    for id, record in topology.vms.items():
        for nic in record.spec.get("nics", ()) if id != vm.id and not is_released(id) else ():
            for theirs in map(Publish.model_validate, nic["publish"]):
                forwarded = nic["kind"] == "user" and not theirs.host_address.startswith("127.")
                if forwarded and _ports_overlap(port, theirs):
                    return f"{name_for(vm.name, record.name, 'VM')} on {record.node_name}"
    return ""


def _is_forwarded_by_own_qemu(port: Publish, vm: Vm, topology: NetworkTopology) -> bool:
    """It does so until the VM's next start."""
    stored = topology.vms.get(vm.id)
    return stored is not None and any(
        _ports_overlap(port, one) for one in stored.vm().published_ports()
    )
