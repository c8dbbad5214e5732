"""Peer sessions: the mutual-TLS listener, dialling, membership, requests and responses.

Start at ``component``. A connection (``tcp_tls``, ``listener``) passes ``handshakes`` and becomes a
``session`` in the ``registry``; ``authorization`` checks each request of a peer against the roles.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from novacron.network.component import Network as Network

__all__ = ["Network"]


def __getattr__(name: str) -> Any:
    # The component pulls in the security package; sessions and errors do not need it.
    if name == "Network":
        from novacron.network.component import Network

        return Network
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
