"""DWCP, the protocol that transfers VM disks, memory and state between nodes.

``amst`` is the transport: ``transfers`` of files over ``links`` between nodes, whose interface is
``link.py``. ``hde`` compresses and deduplicates, ``acp`` avoids congestion, ``pba`` predicts
bandwidth.
``guest_memory.py`` sends the pages of a migrating VM.

Pages and chunks are encrypted in C: ``nc_stream_seal`` in ``native/src/amst/nc_amst_encryption.c``, with
keys
from ``amst/links/negotiation.py``. A node without the C extension uses TLS (``amst/links/v1``).
"""

from novacron.dwcp.component import Dwcp

__all__ = ["Dwcp"]
