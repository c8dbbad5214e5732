"""The paths to each peer, one for each network that both nodes are on, and whether they work."""

from __future__ import annotations

from typing import Literal

from novacron.network.members import Members
from novacron.network.registry import SessionRegistry
from novacron.parsing.address import host_of
from novacron.record import Record


class Path(Record):
    """The way to one peer over one network. The ports are the same on both networks."""

    name: Literal["first", "second"]
    local_host: str
    """This node's address. On the first network it may be a name, behind NAT, or empty."""
    remote_host: str
    """The peer's address. On the first network it may be a name, or empty if unknown."""
    is_up: bool
    """Without a session no path is up. A peer that is late on both paths keeps both."""


class Paths:
    """A view of the members' addresses and of the sessions' connections."""

    def __init__(self, members: Members, registry: SessionRegistry, first_host: str) -> None:
        self._members = members
        self._registry = registry
        self._first_host = first_host

    @property
    def own_second(self) -> str:
        """This node's second address, or an empty string."""
        return self._members.own.second_address

    @property
    def version(self) -> object:
        """Differs from its earlier values once an address or a path's state may have changed."""
        return self._members.version, self._registry.version

    def to(self, node_id: str) -> tuple[Path, ...]:
        """Return the first path to a node, and the second if both nodes have a second address."""
        up = self._names_up(node_id)
        remote = host_of(self._members.address_of(node_id))
        first = Path("first", self._first_host, remote, "first" in up)
        second = self._members.second_address_of(node_id)
        if not (self.own_second and second):
            return (first._replace(is_up=bool(up)),)
        return first, Path("second", self.own_second, second, "second" in up)

    async def wait_changed(self, version: object = None) -> None:
        """Wait until an address or a path's state may have changed, since *version* or now."""
        version = self.version if version is None else version
        while self.version == version:
            await self._registry.wait_changed()

    def _names_up(self, node_id: str) -> frozenset[str]:
        session = self._registry.find(node_id)
        if session is None or session.outcome is not None:
            return frozenset()
        return frozenset({"first"})
