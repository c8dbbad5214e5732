"""Metrics of links. No label is a peer, a link or a stream: those are in ``/api/v1/dwcp``."""

from novacron.observe import Counter, Gauge

LINKS = Gauge("novacron_dwcp_links", "Open links to peers.", ("protocol",))
STREAMS = Gauge("novacron_dwcp_streams", "Open data connections.", ("mover",))
LINKS_OPENED = Counter(
    "novacron_dwcp_links_opened_total", "Links negotiated.", ("protocol", "role")
)
LINKS_ENDED = Counter("novacron_dwcp_links_ended_total", "Links that ended, by cause.", ("cause",))
STREAMS_LOST = Counter("novacron_dwcp_streams_lost_total", "Data connections lost.")
CONNECTIONS_REFUSED = Counter(
    "novacron_dwcp_connections_refused_total",
    "Connections refused on the data port, by reason.",
    ("reason",),
)
BYTES = Counter(
    "novacron_dwcp_bytes_total",
    "Payload bytes acknowledged by the peer or written locally.",
    ("direction",),
)
WIRE_BYTES = Counter(
    "novacron_dwcp_wire_bytes_total",
    "Bytes on data connections, including headers, tags and retransmissions.",
    ("direction",),
)
RESENT_BYTES = Counter("novacron_dwcp_resent_bytes_total", "Payload bytes retransmitted.")
BAD_FRAMES = Counter(
    "novacron_dwcp_bad_frames_total",
    "Frames rejected for a bad tag, checksum or protocol violation; each closes its connection.",
)
REKEYS = Counter("novacron_dwcp_rekeys_total", "Key updates on data connections.")
