"""Responses of transfer operations."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.fields import Object, open_ended


class Coded(TypedDict):
    """Totals for the chunks that used one encoding."""

    chunks: Annotated[int, "Number of transfer chunks with this encoding."]
    bytes: Annotated[int, "Bytes of content in these chunks, before encoding."]
    wire_bytes: Annotated[int, "Bytes of these chunks after encoding, as sent."]


class StageSeconds(TypedDict):
    """CPU seconds by stage."""

    read: Annotated[float, "CPU seconds for reading and checksumming the source."]
    zero: Annotated[float, "CPU seconds for detecting all-zero chunks."]
    sample: Annotated[float, "CPU seconds for testing a codec on a sample."]
    delta: Annotated[float, "CPU seconds for delta encoding."]
    encode: Annotated[float, "CPU seconds for compression."]
    seal: Annotated[float, "CPU seconds for encryption."]
    decode: Annotated[float, "CPU seconds for decoding and checksumming on the receiver."]


class CodingDecision(TypedDict):
    """A change of the compression codec."""

    at: Annotated[float, "Time of the codec change, in seconds since the epoch."]
    before: Annotated[str, "The previous compression codec and level."]
    after: Annotated[str, "The new compression codec and level."]
    why: Annotated[str, "The reason for the codec change."]
    link_bps: Annotated[int, "Estimated link rate, in bytes per second."]
    encode_bps: Annotated[
        int, "Single-thread speed of the new codec, in content bytes per second; 0 for raw."
    ]
    ratio: Annotated[float, "Compression ratio of the new codec."]


class CodingReport(TypedDict):
    """Encoding statistics of a transferred object, over all attempts."""

    bytes: Annotated[int, "Bytes of transferred content before encoding, zeros included."]
    wire_bytes: Annotated[int, "Bytes after encoding, without headers and tags."]
    ratio: Annotated[
        float | None, "Non-zero content bytes divided by wire_bytes; null if nothing was sent."
    ]
    zero: Annotated[Coded, "All-zero chunks, for which no data was sent."]
    raw: Annotated[Coded, "Chunks sent uncompressed, as compression was not worthwhile."]
    lz4: Annotated[Coded, "Chunks compressed with lz4."]
    zstd: Annotated[Coded, "Chunks compressed with zstd."]
    delta: Annotated[
        Coded, "Sent as a delta against the receiver's data; also counted under raw, lz4 or zstd."
    ]
    refused_bases: Annotated[
        int, "Chunks sent in full because the receiver's delta base did not match."
    ]
    budget_chunks: Annotated[
        int, "Chunks sent uncompressed because the dwcp.hde.cpu budget was exhausted."
    ]
    cpu_seconds: StageSeconds
    decisions: Annotated[list[CodingDecision], "Recent codec changes, oldest first."]


class FileFault(TypedDict):
    """A file that was not transferred."""

    path: str
    why: str


class Transfer(TypedDict):
    """A file transfer, as shown by `novacron transfers show`.

    Byte counts refer to content unless stated otherwise; times are seconds since the epoch.
    """

    id: str
    direction: Annotated[Literal["send", "receive"], "Transfer direction from this node."]
    role: Literal["sender", "receiver"]
    peer: Annotated[str, "Id of the node at the other end of the transfer."]
    state: Annotated[
        str, "waiting, connecting, moving, paused or finishing; finally done, failed or cancelled."
    ]
    why: str
    remedy: str
    paths: list[str]
    destination: str
    created_at: float
    started_at: float | None
    finished_at: float | None
    files_total: int
    files_done: int
    bytes_total: int
    bytes_done: Annotated[
        int, "Content bytes at the destination, including holes and data that was already there."
    ]
    bytes_moved: Annotated[int, "Content bytes sent over the link."]
    bytes_zero: Annotated[int, "Content bytes in the holes of sparse files."]
    bytes_resent: Annotated[int, "Content bytes sent more than once."]
    wire_bytes: Annotated[int, "Bytes sent, with headers, tags and retransmissions."]
    rate_bps: Annotated[float, "Content bytes per second, over the last five seconds."]
    eta_seconds: Annotated[float | None, "Estimated transfer time left; null if unknown."]
    streams: int
    mover: Annotated[str, "The transfer's transport: tcp, rdma or tls."]
    protocol: Annotated[int, "Transfer protocol version; 0 until a link is established."]
    encrypted: bool
    priority: str
    limit_bps: Annotated[int, "Rate limit in bytes per second; 0 if unlimited."]
    floor_bps: Annotated[
        int,
        "Minimum rate that other flows on the link leave to this transfer, in bytes per second.",
    ]
    deadline_at: float | None
    current: Annotated[str, "The file being transferred."]
    errors: list[FileFault]
    files_skipped: Annotated[
        int,
        "Number of skipped directory entries: links, pipes, sockets, devices, and names that the peer would reject.",
    ]
    skipped: Annotated[list[FileFault], "The first few files that the transfer skipped."]
    wire_rate_bps: Annotated[float, "Bytes per second on the wire, over the last 5 s."]
    coding: Annotated[CodingReport, "The transfer's compression and encoding statistics."]
    bytes_deduplicated: Annotated[
        int, "Bytes not sent because the receiver already had them in other files."
    ]


class TransferList(TypedDict):
    """Transfers, newest first."""

    transfers: list[Transfer]


@open_ended
class DwcpView(TypedDict):
    """The status of a node's data transfer protocol (DWCP).

    `wanted` is the configured value, `got` the effective value and `why` the reason. If DWCP is
    unavailable, only `why` is present.
    """

    mode: NotRequired[Annotated[Object, "The network mode: datacenter, internet or hybrid."]]
    protocol: NotRequired[Annotated[Object, "The data transfer protocol version in use."]]
    links: NotRequired[Annotated[list[Object], "Links to peers, with their streams."]]
