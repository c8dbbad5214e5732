"""DWCP, the protocol that transfers VM disks, memory and state between nodes.

``amst`` is the transport: ``transfers`` of files over ``links`` between nodes, whose interface is
``link.py``. ``hde`` compresses and deduplicates, ``acp`` avoids congestion, ``pba`` predicts
bandwidth.
``guest_memory.py`` sends the pages of a migrating VM.

Pages and chunks are encrypted by ``nc_stream_seal`` (``native/src/amst/nc_amst_encryption.c``),
with keys from ``amst/links/negotiation.py``. Without the C extension, TLS is used
(``amst/links/v1``).
"""

from novacron.dwcp.component import Dwcp

__all__ = ["Dwcp"]
