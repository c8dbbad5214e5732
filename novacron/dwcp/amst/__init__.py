"""AMST, the adaptive multi-stream transport: objects and byte streams over many connections.

``docs/reference/amst-protocol.md`` and ``amst-links.md`` specify what crosses the wire.
"""
