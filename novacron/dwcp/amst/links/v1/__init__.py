"""Protocol v1, the fallback for nodes without the C extension: one TLS connection, in Python.

``connections`` dials and accepts, ``link`` joins an ``outbound`` and an ``inbound`` half, and these move
``objects`` and ``pipes``. A node imports this package when it first needs such a link.
"""
