"""The interfaces of a node: REST, gRPC, WebSocket and the web page.

``operations`` defines every API operation and explains how to add one. Every call passes through
``gate``, which authenticates the caller, checks the role and writes the audit log.
"""

from novacron.api.component import Api

__all__ = ["Api"]
