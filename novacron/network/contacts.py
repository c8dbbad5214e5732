"""Resolves a node's name, id or address to a session, and dials the node if there is none."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from novacron.environment.ports import AddressInvalidError
from novacron.errors import NovaCronError
from novacron.network.errors import PeerAmbiguousError, PeerIsSelfError, PeerUnknownError
from novacron.network.members import Members
from novacron.network.registry import SessionRegistry
from novacron.network.seeds import Dial, SeedDialer, SelfDialledError
from novacron.network.session import PeerSession
from novacron.parsing.address import host_of, is_address, join_address, split_address
from novacron.protocol.states import State

MIN_PREFIX_CHARS: Final = 4
"""A shorter node id prefix would become ambiguous as the cluster grows."""
MAX_NODES: Final = 1024
"""Nodes whose addresses are remembered; the least recently seen are evicted."""
MAX_ADDRESSES: Final = 3
"""Per node: the advertised address, and one or two that it was dialled at."""
MAX_NODES_IN_ERROR: Final = 8
_ID_CHARACTERS: Final = frozenset("0123456789abcdef-")
"""Any other character makes it a host name. A host name of only these needs a port."""
DEFAULT_PORT: Final = 7401

Serve = Callable[[PeerSession, str], None]
"""Registers a dialled session and starts the task that runs it."""


class _Attempt:
    """A connection attempt shared by all callers that want the same address."""

    def __init__(self) -> None:
        self.done = trio.Event()
        self.session: PeerSession | None = None
        self.error: NovaCronError | SelfDialledError | None = None


class PeerResolver:
    """Resolves node names, ids and addresses to sessions, dialling when necessary."""

    def __init__(
        self, members: Members, registry: SessionRegistry, dial: Dial, serve: Serve
    ) -> None:
        self.seeds: list[SeedDialer] = []
        self._members = members
        self._own_id = members.own.node_id
        self._registry = registry
        self._dial = dial
        self._serve = serve
        self._attempts: dict[str, _Attempt] = {}
        self._addresses: dict[str, list[str]] = {}
        # Dialled addresses only: an advertised one may really belong to another node.
        self._dialled: dict[str, str] = {}

    def remember_addresses(self, session: PeerSession, dialled: str | None) -> None:
        """Record the addresses at which a session's peer was dialled or says that it listens."""
        addresses = self._addresses.pop(session.node_id, [])
        self._addresses[session.node_id] = addresses
        advertised = session.peer.address if session.peer is not None else ""
        for address in (advertised, dialled):
            if address and is_address(address):
                if address in addresses:
                    addresses.remove(address)
                addresses.insert(0, address)
        del addresses[MAX_ADDRESSES:]
        if dialled is not None:
            self._dialled.pop(dialled, None)
            self._dialled[dialled] = session.node_id
        while len(self._addresses) > MAX_NODES:
            del self._addresses[next(iter(self._addresses))]
        while len(self._dialled) > MAX_NODES:
            del self._dialled[next(iter(self._dialled))]

    def node_at(self, address: str) -> str:
        """Return the id of the node that is expected at *address*, or an empty string."""
        host = host_of(address)
        found = [
            one
            for one in self._members.all()
            if one.address == address
            or (one.second_address == host and one.address.endswith(address[address.rfind(":") :]))
        ]
        # A reinstalled host is listed twice for a while.
        latest = max(found, key=lambda one: one.since, default=None)
        return latest.node_id if latest is not None else self._dialled.get(address, "")

    async def connect(self, host: str, port: int) -> PeerSession:
        """Dial an address and return the running session; concurrent callers share the result.

        Raises NetworkError, SecurityError, or SelfDialledError if the address is this node's.
        """
        address = join_address(host, port)
        while (attempt := self._attempts.get(address)) is not None:
            await attempt.done.wait()
            if attempt.session is not None:
                return attempt.session
            if attempt.error is not None:
                raise attempt.error
            # The dialling caller was cancelled, so another one must try.
        attempt = self._attempts[address] = _Attempt()
        try:
            attempt.session = await self._dial(host, port)
            self._serve(attempt.session, address)
        except (NovaCronError, SelfDialledError) as exc:
            attempt.error = exc
            raise
        finally:
            del self._attempts[address]
            attempt.done.set()
        return attempt.session

    async def redial(self, session: PeerSession) -> PeerSession:
        """Dial the node of *session* again, to replace that session. Raises as :meth:`reach`."""
        failure: NovaCronError | None = None
        for address in list(self._addresses.get(session.node_id, ())):
            try:
                return await self.connect(*parse_address(address))
            except SelfDialledError:
                continue
            except NovaCronError as exc:
                failure = exc
        raise failure or PeerUnknownError(
            f"cannot reach node {session.node_id}", why="its address is unknown"
        )

    async def reach(self, node: str) -> PeerSession:
        """Return a session with *node*; see :meth:`.Network.reach`."""
        if node.startswith("[") and node.endswith("]"):
            return await self._get_session_by_address(f"{node}:{DEFAULT_PORT}")
        if ":" in node:
            return await self._get_session_by_address(node)
        if (named := self._id_by_name(node)) is not None:
            return await self._get_session_by_node_id(named, node)
        if not set(node.lower()) <= _ID_CHARACTERS:
            return await self._get_session_by_address(f"{node}:{DEFAULT_PORT}")
        return await self._get_session_by_node_id(self._resolve_id_prefix(node), node)

    async def _get_session_by_address(self, text: str) -> PeerSession:
        host, port = parse_address(text)
        address = join_address(host, port)
        seeds = [seed for seed in self.seeds if seed.address == address]
        known = [seed.node_id for seed in seeds] + [self._dialled.get(address)]
        for node_id in known:
            if node_id is not None:
                await self._registry.wait_id_unique(node_id)
                if (session := self._open_session(node_id)) is not None:
                    return session
        try:
            session = await self.connect(host, port)
        except SelfDialledError:
            raise _peer_is_self_error(text) from None
        for seed in seeds:
            # So that the seed adopts this session instead of dialling another.
            seed.node_id = session.node_id
        await self._registry.wait_id_unique(session.node_id)
        return self._open_session(session.node_id) or session

    async def _get_session_by_node_id(self, node_id: str, text: str) -> PeerSession:
        await self._registry.wait_id_unique(node_id)
        self._members.check_id_unique(node_id)
        session = self._open_session(node_id)
        if session is not None:
            return session
        failure: NovaCronError | None = None
        found = ""
        addresses = list(self._addresses.get(node_id, ()))
        if gossiped := self._members.address_of(node_id):
            addresses.append(gossiped)
        for address in dict.fromkeys(addresses):
            if (other := self._dialled.get(address, node_id)) != node_id and self._open_session(
                other
            ):
                # Dialling it would replace that session at every attempt to reach a dead member.
                found = f"{address} now belongs to node {other}"
                continue
            try:
                session = await self.connect(*parse_address(address))
            except SelfDialledError:
                found = f"{address} now belongs to this node"
            except NovaCronError as exc:
                failure = exc
            else:
                if session.node_id == node_id:
                    await self._registry.wait_id_unique(node_id)
                    return self._open_session(node_id) or session
                found = f"{address} now belongs to node {session.node_id}"
        if failure is not None:
            raise failure
        raise PeerUnknownError(
            f"cannot reach node {text}",
            why=found or "it is not connected and has not advertised an address",
            remedy="specify it as host:port, or add that address to network.seeds",
            key="network.seeds",
        )

    def _id_by_name(self, text: str) -> str | None:
        found = self._members.ids_by_name(text)
        if len(found) > 1:
            raise PeerAmbiguousError(
                f"ambiguous node name {text!r}",
                why=f"{_format_node_list(found)} have that name",
                remedy="specify a node id prefix, or give each node a unique system.name",
            )
        if found == [self._own_id]:
            raise _peer_is_self_error(text)
        return found[0] if found else None

    def _resolve_id_prefix(self, text: str) -> str:
        """Return the full id of the node whose id starts with *text*."""
        name = text.lower()
        # A dict keeps the order, so that connected nodes are listed first.
        known = dict.fromkeys(self._known_node_ids())
        if name in known:
            return name
        if len(name) >= MIN_PREFIX_CHARS:
            if self._own_id.startswith(name):
                raise _peer_is_self_error(text)
            matches = [node_id for node_id in known if node_id.startswith(name)]
            if len(matches) == 1:
                return matches[0]
            if matches:
                raise PeerAmbiguousError(
                    f"ambiguous node id prefix {text!r}",
                    why=_format_node_list(matches),
                    remedy="specify more characters of the id",
                )
        raise PeerUnknownError(
            f"unknown node {text!r}",
            why=f"known nodes: {_format_node_list(list(known))}"
            if known
            else "no other nodes are known yet",
            remedy=f"specify a node name, an id prefix of at least {MIN_PREFIX_CHARS} characters, or host:port; `novacron nodes` lists them",
        )

    def _known_node_ids(self) -> list[str]:
        seeds = [seed.node_id for seed in self.seeds if seed.node_id is not None]
        gossiped = [each.node_id for each in self._members.all()]
        return (
            [session.node_id for session in self._registry.all_peers()]
            + list(self._addresses)
            + seeds
            + gossiped
        )

    def _open_session(self, node_id: str) -> PeerSession | None:
        """Return the node's session, unless it is closing."""
        session = self._registry.find(node_id)
        if session is None or session.outcome is not None:
            return None
        return session if session.protocol.state is State.OPEN else None


def parse_address(text: str, key: str = "") -> tuple[str, int]:
    """Split *text*, the value of *key*, into host and port. Raises AddressInvalidError."""
    try:
        return split_address(text)
    except ValueError:
        raise AddressInvalidError(
            f"invalid address {text!r}",
            why="expected host:port, or [address]:port for IPv6",
            remedy="correct the address",
            key=key,
        ) from None


def _format_node_list(nodes: list[str]) -> str:
    more = len(nodes) - MAX_NODES_IN_ERROR
    return ", ".join(nodes[:MAX_NODES_IN_ERROR]) + (f" and {more} more" if more > 0 else "")


def _peer_is_self_error(text: str) -> PeerIsSelfError:
    return PeerIsSelfError(
        f"{text} is the local node", remedy="specify another node; a local copy needs no transfer"
    )
