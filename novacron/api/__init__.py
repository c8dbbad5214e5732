"""The interfaces of a node: REST, gRPC, WebSocket and the web page.

``operations`` has everything that can be asked of a node, and says how to add to it. Every call passes
``rest.gate``, which authenticates the caller, checks the role and writes the audit log.
"""

from __future__ import annotations

from novacron.api.component import Api

__all__ = ["Api"]
