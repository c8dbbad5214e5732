"""Response records of transfer operations."""

from typing import Literal

from pydantic import ConfigDict, Field

from novacron.api.operations.responses.response import Object, Response


class Coded(Response):
    """Totals for the chunks that used one encoding."""

    chunks: int = Field(description="Number of chunks.")
    bytes: int = Field(description="Bytes of content.")
    wire_bytes: int = Field(description="Bytes after encoding.")


class StageSeconds(Response):
    """CPU seconds by stage."""

    read: float = Field(description="Reading and checksumming the source.")
    zero: float = Field(description="Detecting zero chunks.")
    sample: float = Field(description="Testing a codec on a sample.")
    delta: float = Field(description="Delta encoding.")
    encode: float = Field(description="Compression.")
    seal: float = Field(description="Encryption.")
    decode: float = Field(description="Decoding and checksumming on the receiver.")


class CodingDecision(Response):
    """A change of the compression codec."""

    at: float = Field(description="Seconds since the epoch.")
    before: str = Field(description="The previous codec and level.")
    after: str = Field(description="The new codec and level.")
    why: str = Field(description="The reason for the change.")
    link_bps: int = Field(description="Estimated link rate, in bytes per second.")
    encode_bps: int = Field(
        description="Single-thread speed of the new codec, in content bytes per second; 0 for raw."
    )
    ratio: float = Field(description="Compression ratio of the new codec.")


class CodingReport(Response):
    """Encoding statistics of a transferred object, over all attempts."""

    bytes: int = Field(description="Bytes of content, zeros included.")
    wire_bytes: int = Field(description="Bytes after encoding, without headers and tags.")
    ratio: float | None = Field(
        description="Non-zero content bytes divided by wire_bytes; null if nothing was sent."
    )
    zero: Coded = Field(description="All-zero chunks, for which no data was sent.")
    raw: Coded = Field(description="Sent uncompressed, because compression was not worthwhile.")
    lz4: Coded = Field(description="Encoded with lz4.")
    zstd: Coded = Field(description="Encoded with zstd.")
    delta: Coded = Field(
        description="Sent as a delta against the receiver's data; also counted under raw, lz4 or zstd."
    )
    refused_bases: int = Field(
        description="Chunks sent in full because the receiver's delta base did not match."
    )
    budget_chunks: int = Field(
        description="Chunks sent uncompressed because the dwcp.hde.cpu budget was exhausted."
    )
    cpu_seconds: StageSeconds
    decisions: list[CodingDecision] = Field(description="Recent codec changes, oldest first.")


class FileFault(Response):
    """A file that was not transferred."""

    path: str
    why: str


class Transfer(Response):
    """A file transfer, as shown by `novacron transfers show`.

    Byte counts refer to content unless stated otherwise; times are seconds since the epoch.
    """

    id: str
    direction: Literal["send", "receive"] = Field(description="As requested on this node.")
    role: Literal["sender", "receiver"]
    peer: str = Field(description="Id of the other node.")
    state: str = Field(
        description="waiting, connecting, moving, paused or finishing; finally done, failed or cancelled."
    )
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
    bytes_done: int = Field(
        description="Content bytes at the destination, including holes and data that was already there."
    )
    bytes_moved: int = Field(description="Content bytes sent over the link.")
    bytes_zero: int = Field(description="Content bytes in holes.")
    bytes_resent: int = Field(description="Content bytes sent more than once.")
    wire_bytes: int = Field(description="Bytes sent, with headers, tags and retransmissions.")
    rate_bps: float = Field(description="Content bytes per second, over the last five seconds.")
    eta_seconds: float | None = Field(description="Estimated time remaining; null if unknown.")
    streams: int
    mover: str = Field(description="The transport: tcp, rdma or tls.")
    protocol: int = Field(description="Protocol version; 0 until a link is established.")
    encrypted: bool
    priority: str
    limit_bps: int = Field(description="Rate limit in bytes per second; 0 if unlimited.")
    floor_bps: int = Field(
        description="Minimum rate that other flows on the link leave to this transfer, in bytes per second."
    )
    deadline_at: float | None
    current: str = Field(description="The file being transferred.")
    errors: list[FileFault]
    files_skipped: int = Field(
        description="Number of skipped directory entries: links, pipes, sockets, devices, and names that the peer would reject."
    )
    skipped: list[FileFault] = Field(description="The first few skipped entries.")
    wire_rate_bps: float = Field(description="Bytes per second on the wire, over the last 5 s.")
    coding: CodingReport = Field(description="Encoding or decoding statistics.")
    bytes_deduplicated: int = Field(
        description="Bytes not sent because the receiver already had them in other files."
    )


class TransferList(Response):
    """Transfers, newest first."""

    transfers: list[Transfer]


class DwcpView(Response):
    """The status of a node's data transfer protocol (DWCP).

    `wanted` is the configured value, `got` the effective value and `why` the reason. If DWCP is
    unavailable, only `why` is present.
    """

    model_config = ConfigDict(extra="allow")

    mode: Object = Field({}, description="The network mode.")
    protocol: Object = Field({}, description="The protocol version in use.")
    links: list[Object] = Field([], description="Links to peers, with their streams.")
