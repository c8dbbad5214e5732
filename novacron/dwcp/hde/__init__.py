"""HDE, hybrid data encoding: compression and deduplication between nodes.

The C engine compresses chunks (``native/src/amst/nc_amst_encode.c``); ``choice`` configures that and ``report``
accounts for it. ``blocks`` deduplicates. ``messages`` compresses control messages with a ``dictionary``.
"""
