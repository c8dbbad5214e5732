"""The responses about a node's addresses and the cluster's data network."""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.dwcp.path_choice import lies_in, usable
from novacron.network import Network
from novacron.network.members import Member
from novacron.orchestration.frame.peer_calls import ask_each
from novacron.orchestration.nodes.addresses.faults import listed
from novacron.parsing.address import host_of
from novacron.tasks import conditions
from novacron.vm.errors import VmInvalidError

if TYPE_CHECKING:
    from novacron import responses

LOOKUP_SECONDS: Final = 3.0


def parse_subnet(text: str) -> str:
    """Return the subnet in canonical form; a host's address with its prefix length will do."""
    plain = "".join(text.split()).replace("[", "").replace("]", "")
    why = "it has no prefix length"
    if "/" in plain:
        with contextlib.suppress(ValueError):
            return str(ipaddress.ip_network(plain, strict=False))
        why = "it is not an IP address with a valid prefix length"
    raise VmInvalidError(
        f"cannot use {text.strip()!r} as the data network",
        why=why,
        remedy="specify a subnet, such as 10.0.1.0/24 or 2001:db8:1::/64",
    )


def node_addresses(
    network: Network, subnet: str, etcd: list[responses.EtcdNetworks], notes: Sequence[str]
) -> responses.NodeAddresses:
    members, rows = network.members, list["responses.PeerPath"]()
    for member in sorted(members.all(), key=lambda one: (one.name, one.node_id)):
        paths = network.paths.to(member.node_id)
        preferred = usable(paths, subnet)[:1]
        rows += [
            {
                "node_id": member.node_id,
                "name": members.name_of(member.node_id),
                "network": path.name,
                "address": path.remote_host,
                "is_up": path.is_up,
                "for_data": path in preferred,
            }
            for path in paths
        ]
    return {
        "name": members.own.name,
        "first": host_of(members.own.address) or host_of(network.address or ""),
        "second": network.paths.own_second or None,
        "data_network": subnet or None,
        "paths": rows,
        "etcd": etcd,
        "notes": list(notes),
    }


async def data_network(network: Network, subnet: str) -> responses.DataNetwork:
    conditions.show("data network", subnet)
    members = network.members
    everyone = [members.own, *sorted(members.all(), key=lambda one: (one.name, one.node_id))]
    found, _ = await ask_each(everyone, lambda member: _address_in(subnet, member))
    rows: list[responses.DataAddress] = [
        {
            "node_id": member.node_id,
            "name": members.name_of(member.node_id),
            "address": found[member][0] or None,
            "network": found[member][1] or None,
        }
        for member in everyone
    ]
    outside = [row["name"] for row in rows if subnet and not row["address"]]
    warning = f"data to and from these nodes uses the first network, because they have no address in {subnet}: {listed(outside, ', ')}"
    return {"subnet": subnet or None, "nodes": rows, "warning": warning if outside else ""}


async def _address_in(subnet: str, member: Member) -> tuple[str, str]:
    """Return a node's address in *subnet*, and whether it is the first or the second."""
    first, second = host_of(member.address), member.second_address
    if not subnet or lies_in(first, subnet):
        return first, "first"
    if lies_in(second, subnet):
        return second, "second"
    if first and lies_in(first, subnet) is None:
        with trio.move_on_after(LOOKUP_SECONDS), contextlib.suppress(OSError, UnicodeError):
            resolved = await trio.socket.getaddrinfo(first, 0, type=socket.SOCK_STREAM)
            if any(lies_in(str(one[4][0]), subnet) for one in resolved):
                return first, "first"
    return "", ""
