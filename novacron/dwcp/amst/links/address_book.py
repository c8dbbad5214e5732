"""The last known address of each peer, stored on disk.

After a restart a node knows only its seeds, while an interrupted transfer may be with any node.
"""

from __future__ import annotations

import json
import logging
from pathlib import Path
from typing import Final

from novacron.durable import make_directory, write_durably
from novacron.network.session import PeerSession
from novacron.parsing.address import host_of, is_address
from novacron.protocol.states import Role

logger = logging.getLogger("novacron.dwcp")

MAX_NODES: Final = 1024
"""The least recently used entries are evicted first."""


class AddressBook:
    """Node id to ``host:port``. :meth:`load` and :meth:`save` block."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._addresses: dict[str, str] = {}

    def load(self) -> None:
        """Load peer addresses from disk; an unreadable file is logged and treated as empty."""
        try:
            found = json.loads(self._path.read_bytes())
        except FileNotFoundError:
            return
        except (OSError, ValueError) as exc:
            logger.warning("cannot read peer addresses from %s: %s", self._path, exc)
            return
        if isinstance(found, dict):
            self._addresses = {
                node: address
                for node, address in list(found.items())[-MAX_NODES:]
                if isinstance(node, str) and isinstance(address, str)
            }

    def address_of(self, node_id: str) -> str | None:
        return self._addresses.get(node_id)

    def record(self, node_id: str, address: str) -> bool:
        """Record a peer's address; return whether the book changed and should be saved."""
        if self._addresses.pop(node_id, None) == address:
            self._addresses[node_id] = address
            return False
        self._addresses[node_id] = address
        while len(self._addresses) > MAX_NODES:
            del self._addresses[next(iter(self._addresses))]
        return True

    def save(self) -> None:
        """Write the peer addresses to disk durably; raises OSError on failure."""
        make_directory(self._path.parent)
        write_durably(self._path, json.dumps(self._addresses, indent=1).encode())


def dial_address(session: PeerSession) -> str | None:
    """Return the address at which the peer can be dialled: the one used, or the advertised one.

    Returns None for an inbound session without an advertised address: its source port is ephemeral.
    """
    if session.role is Role.INITIATOR:
        return session.stream.peer_address
    return session.peer.address or None if session.peer is not None else None


def data_host(session: PeerSession) -> str:
    """Return the host to dial for data connections, falling back to the session's remote host."""
    address = dial_address(session) or session.stream.peer_address
    return host_of(address if is_address(address) else session.stream.peer_address)
