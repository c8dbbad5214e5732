"""The addresses that ``novacron cluster add`` puts in a join token."""

from __future__ import annotations

from novacron.api.operations.operation import Services
from novacron.cluster.errors import HostSettingsError
from novacron.parsing.address import (
    host_of,
    is_address,
    is_loopback,
    is_wildcard,
    join_address,
    split_address,
)
from novacron.record import Record


class NodeAddresses(Record):
    api: str
    peer: str


def own_addresses(services: Services) -> NodeAddresses:
    """Return this node's API and peer addresses, or raise HostSettingsError if not joinable."""
    settings, bound = services.configuration.loaded.settings, services.node.addresses
    peer = settings.network.advertise_address or bound.get("peer", "")
    api = settings.api
    if api.tls == "off" or (api.tls == "auto" and is_loopback(api.listen_address)):
        why, key = "the API has no TLS, or listens on loopback only", "api.listen_address"
    elif not is_address(peer) or is_wildcard(host_of(peer)):
        why, key = "the node has no address to advertise to peers", "network.advertise_address"
    else:
        host = host_of(peer) if is_wildcard(api.listen_address) else api.listen_address
        return NodeAddresses(join_address(host, split_address(bound["rest"])[1]), peer)
    raise HostSettingsError(
        "no host can join this node yet",
        why=why,
        remedy=f"run `novacron cluster init --address IP` on this node first, or set {key} and restart the node",
        key=key,
    )


async def other_voters(services: Services, own: NodeAddresses) -> list[NodeAddresses]:
    """Return the connected voters' addresses, assuming our API port; a joiner skips wrong ones."""
    state, network = services.state, services.network
    if state is None or network is None or not state.available or state.is_standalone:
        return []
    service, port = await state.service(), split_address(own.api)[1]
    return [
        NodeAddresses(join_address(host_of(row["address"]), port), row["address"])
        for row in network.nodes()
        if row["state"] == "connected"
        and service.is_voter(row["node_id"])
        and is_address(row["address"])
    ]
