"""Finds the nodes that hold the CA key, and warns of a single point of failure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.trust.messages import HOLDER, Holder, unpack
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.session import PeerSession
from novacron.security import Security

if TYPE_CHECKING:
    from novacron import responses

CONNECT_TIMEOUT_SECONDS: Final = 1.0
QUERY_TIMEOUT_SECONDS: Final = 3.0
MAX_QUERIED_NODES: Final = 12


def display_name(network: Network, node_id: str) -> str:
    """Return a node's name, or its short id if it has none."""
    names = (row["name"] for row in network.nodes() if row["node_id"] == node_id)
    return next(names, "") or node_id[:8]


async def connect_to_nodes(
    network: Network, node_ids: Iterable[str], seconds: float = CONNECT_TIMEOUT_SECONDS
) -> list[PeerSession]:
    """Connect to the nodes and return the sessions of those that are reachable."""
    targets = list(dict.fromkeys(node_ids))[:MAX_QUERIED_NODES]

    async def try_connect_to_node(node_id: str) -> None:
        try:
            await network.reach(node_id)
        except NovaCronError:
            return

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for node_id in targets:
                if network.session(node_id) is None:
                    nursery.start_soon(try_connect_to_node, node_id)
    return [session for node_id in targets if (session := network.session(node_id)) is not None]


async def query_holders(
    sessions: Iterable[PeerSession], seconds: float = QUERY_TIMEOUT_SECONDS
) -> dict[str, Holder | None]:
    """Ask peers which CA keys they hold; an older release yields None, a silent peer nothing."""
    holders: dict[str, Holder | None] = {}

    async def ask_peer_for_held_keys(session: PeerSession) -> None:
        """Ask a peer which CA keys it holds, and record its response."""
        try:
            body = await session.request(HOLDER, b"", within=seconds + 1.0)
            holders[session.node_id] = unpack(Holder, body)
        except NovaCronError:
            if session.outcome is None:
                holders[session.node_id] = None

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for session in sessions:
                nursery.start_soon(ask_peer_for_held_keys, session)
    return holders


async def holder_status(
    security: Security, network: Network, issuers: Collection[str], *, external_etcd: bool
) -> responses.AuthorityView:
    """Return the CA key holders and any warning about them, for ``cluster status``."""
    certificates = security.certificates
    if certificates.joined is None and not certificates.is_first_node:
        return {"holders": [], "warning": ""}  # The operator's own CA issues the certificates.
    issuing = certificates.authority_hashes()[0]
    holders = await query_holders(
        await connect_to_nodes(network, issuers), seconds=CONNECT_TIMEOUT_SECONDS
    )
    in_hsm = {
        node_id: response is not None and response.in_hsm
        for node_id, response in holders.items()
        if response is None or issuing in response.keys
    }
    if certificates.holds_authority_key:
        in_hsm[certificates.material.node_id] = security.master_key_in_hsm
    names = sorted(display_name(network, node_id) for node_id in in_hsm)
    warning = ""
    if not names:
        warning = "no node with the CA key is reachable: nodes cannot join, renew certificates or be revoked"
    elif len(names) == 1:
        if any(in_hsm.values()):
            why = "an HSM protects the key, so it is not copied"
        elif external_etcd:
            why = "the key is not copied with an external etcd"
        else:
            why = "only voters get a copy"
        warning = f"{names[0]} is a single point of failure: without it nodes cannot join, renew certificates or be revoked ({why})"
    return {"holders": names, "warning": warning}
