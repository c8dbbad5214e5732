"""Links: the data connections between two nodes, which carry objects and byte streams.

Start at ``registry``. It runs the ``negotiation``, opens a link of the C engine (``native``) or the Python
fallback (``v1``), and gives it a ``supervisor``, which dials the peer's ``listener``. The engine encrypts
in ``native/src/amst/nc_amst_encryption.c``.
"""
