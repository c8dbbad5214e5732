"""Joins the parts that a node needs once it has a second address; no other node imports them."""

from __future__ import annotations

from collections.abc import Callable, Collection

import trio

from novacron.log import spans
from novacron.network.contacts import PeerResolver
from novacron.network.handshakes import Handshakes
from novacron.network.members import Members
from novacron.network.path_handshakes import PathHandshakes
from novacron.network.path_keeper import PathKeeper
from novacron.network.path_outages import PathOutages
from novacron.network.paths import Path, Paths
from novacron.network.registry import SessionRegistry
from novacron.network.second_listener import SecondListener, parse_second_address
from novacron.network.session import PeerSession
from novacron.network.tcp_tls import TlsStream
from novacron.parsing.address import join_address


class SecondNetwork:
    """It stays when the address is removed, because the sessions that began with it do."""

    def __init__(
        self,
        listener: SecondListener,
        handshakes: Handshakes,
        contacts: PeerResolver,
        members: Members,
        registry: SessionRegistry,
        paths: Paths,
        fellow_voters: Callable[[], Collection[str]],
        nursery: trio.Nursery,
    ) -> None:
        self.listener = listener
        self.connections = PathHandshakes(handshakes, members, registry, paths, nursery)
        self.outages = PathOutages(members, paths, lambda: listener.problem)
        self._handshakes = handshakes
        self._contacts = contacts
        self._members = members
        self._paths = paths
        keeper = PathKeeper(
            members.own.node_id, paths, registry, self.outages, self._add_path, fellow_voters
        )
        spans.context_with(None).run(nursery.start_soon, keeper.run)

    async def use(self, text: str, *, must_bind: bool) -> None:
        """Listen on the address *text*, or on none, and tell the peers. Raises NetworkError."""
        host = parse_second_address(text, self._members.own.address)
        await (self.listener.listen if must_bind else self.listener.listen_when_possible)(host)
        self._handshakes.offer_paths(bool(host))
        self._members.set_own_second_address(host)
        self._paths.note_change()

    async def connect(self, host: str, port: int) -> TlsStream:
        """Connect to an address, or to the second one of the node that has it."""
        node_id = self._contacts.node_at(join_address(host, port))
        return await self.connections.connect(host, port, node_id)

    async def _add_path(self, session: PeerSession, path: Path) -> None:
        if session.multipath is None:
            # It began before both nodes had a second address.
            await self._contacts.redial(session)
        else:
            await self.connections.join(session, path)
