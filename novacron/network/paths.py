"""The paths to each peer, one for each network that both nodes are on, and whether they work."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from novacron.network.members import Members
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.parsing.address import host_of
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses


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
        self._changes = 0

    @property
    def own_second(self) -> str:
        """This node's second address, or an empty string."""
        return self._members.own.second_address

    @property
    def version(self) -> object:
        """Differs from its earlier values once an address or a path's state may have changed."""
        return self._members.version, self._registry.version, self._changes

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

    def note_change(self) -> None:
        """Wake those who wait, after a path has gone up or down."""
        self._changes += 1
        self._registry.wake()

    def describe(self, session: PeerSession) -> responses.PeerView:
        """Describe a session, with its paths if both nodes have a second address."""
        view, paths = session.describe(), self.to(session.node_id)
        if len(paths) > 1:
            view["paths"] = [_describe_path(session, path) for path in paths]
        return view

    def _names_up(self, node_id: str) -> frozenset[str]:
        session = self._registry.find(node_id)
        if session is None or session.outcome is not None:
            return frozenset()
        return frozenset({"first"}) if session.multipath is None else session.multipath.up


def _describe_path(session: PeerSession, path: Path) -> responses.PathView:
    multipath = session.multipath
    if path.is_up:
        why = None
    elif multipath is not None and multipath.connection(path.name) is not None:
        why = "connected again, but not yet steady"
    else:
        why = (multipath and multipath.problems.get(path.name)) or "not connected yet"
    return {
        "name": path.name,
        "local_host": path.local_host,
        "remote_host": path.remote_host,
        "is_up": path.is_up,
        "in_use": path.name == (multipath.active if multipath is not None else "first"),
        "why": why,
    }
