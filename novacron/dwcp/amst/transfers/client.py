"""The client of the transfer protocol: sends a request to a peer, and raises the error it answers with."""

from __future__ import annotations

from typing import Final, TypeVar

from novacron.address import is_loopback
from novacron.dwcp import errors
from novacron.dwcp.amst.links.address_book import data_host
from novacron.dwcp.amst.transfers.bodies import Bodies
from novacron.dwcp.amst.transfers.messages import REQUESTS, Trouble
from novacron.dwcp.errors import PeerUnreachableError, TransferRefusedError
from novacron.dwcp.messages import Message, pack, unpack
from novacron.errors import DwcpError, NetworkError, TransientError
from novacron.network import Network
from novacron.network.errors import RequestFailedError
from novacron.network.session import (
    STATUS_DENIED,
    STATUS_FAILED,
    STATUS_UNKNOWN_METHOD,
)

ASK_TIMEOUT: Final = 60.0
"""Seconds for an answer that needs a few system calls on a disk that may be busy."""

SYNC_TIMEOUT: Final = 600.0
"""Seconds for an answer that waits for files to become durable."""
GOODBYE_TIMEOUT: Final = 10.0
"""Seconds to tell the peer that a transfer is over. If it misses that, part files only stay longer."""
DISK_BPS: Final = 50_000_000
"""Bytes that a slow disk syncs or reads in a second."""
A = TypeVar("A", bound=Message)


class BusyError(DwcpError, TransientError):
    """The other node has as many transfers as it takes."""

    code = "dwcp.busy"


class StoppingError(DwcpError, TransientError):
    """This node or its peer is stopping; it may be back soon."""

    code = "dwcp.stopping"


_KNOWN: Final = {
    found.code: found
    for found in vars(errors).values()
    if isinstance(found, type) and issubclass(found, DwcpError)
} | {kind.code: kind for kind in (BusyError, StoppingError)}


class UnknownRequestError(PeerUnreachableError):
    """The peer is of an older release, or its network is up and its DWCP not yet."""


class Client:
    def __init__(self, network: Network, bodies: Bodies, peer: str) -> None:
        self._network = network
        self._bodies = bodies
        self._peer = peer

    async def ask(
        self, message: Message, kind: type[A], *, within: float = ASK_TIMEOUT, disk_bytes: int = 0
    ) -> A:
        """Send *message*, and return the answer. The peer gets extra time to read or sync *disk_bytes*.

        Raises:
          PeerUnreachableError: there is no session, or no answer; it may work later.
          DwcpError: the peer refused, or its answer is malformed.
        """
        answer = unpack(kind, await self.tell(message, within=within + disk_bytes / DISK_BPS))
        if (trouble := answer[0]) is not None:
            raise error_of(trouble, self._peer)
        return answer

    async def tell(self, message: Message, *, within: float = ASK_TIMEOUT) -> bytes:
        """Deliver *message* without looking into the answer, which may hold a refusal."""
        peer, (method, _) = self._peer, REQUESTS[type(message)]
        try:
            session = self._network.session(peer) or await self._network.reach(peer)
            body = self._bodies.encode(session, pack(message))
            answer = await session.request(method, body, within=within)
        except RequestFailedError as exc:
            raise _refusal(peer, exc) from exc
        except NetworkError as exc:
            raise PeerUnreachableError(f"node {peer} does not answer", why=str(exc)) from exc
        return await self._bodies.decode(answer)

    def on_this_host(self) -> bool:
        session = self._network.session(self._peer)
        return session is not None and is_loopback(data_host(session))


async def resolve_node(network: Network, node: str) -> str:
    """The id of *node*, which may be given by the start of its id, or by its address."""
    try:
        return (network.session(node) or await network.reach(node)).node_id
    except NetworkError as exc:
        is_id = [len(part) for part in node.split("-")] == [8, 4, 4, 4, 12]
        if exc.retryable and is_id:
            return node  # it may be back before the transfer gives up
        raise


def _refusal(peer: str, exc: RequestFailedError) -> DwcpError:
    if exc.status == STATUS_UNKNOWN_METHOD:
        return UnknownRequestError(
            f"node {peer} takes no transfers",
            why="its DWCP component does not run",
            remedy="look at its status and log",
        )
    if exc.status in (STATUS_FAILED, STATUS_DENIED):
        return TransferRefusedError(f"node {peer} refused", why=exc.why)
    # The peer's handler crashed; a restart may cure that.
    return PeerUnreachableError(f"node {peer} failed to answer", why=exc.why)


def error_of(trouble: Trouble, peer: str) -> DwcpError:
    """The error that *peer* reported. An unknown code counts as a permanent refusal."""
    kind: type[DwcpError] = _KNOWN.get(trouble.code, TransferRefusedError)
    key = trouble.key
    # A sender tells the receiver why it failed, so an error may come back with its node named.
    if key and " of node " not in key:
        key += f" of node {peer}"
    return kind(trouble.what, why=trouble.why, remedy=trouble.remedy, key=key)
