"""Response records of transfer operations."""

from typing import Literal

from pydantic import ConfigDict, Field

from novacron.api.operations.responses.response import Object, Response


class Coded(Response):
    """Totals for the chunks that used one encoding."""

    chunks: int = Field(description="Number of transfer chunks with this encoding.")
    bytes: int = Field(description="Bytes of content in these chunks, before encoding.")
    wire_bytes: int = Field(description="Bytes of these chunks after encoding, as sent.")


class StageSeconds(Response):
    """CPU seconds by stage."""

    read: float = Field(description="CPU seconds for reading and checksumming the source.")
    zero: float = Field(description="CPU seconds for detecting all-zero chunks.")
    sample: float = Field(description="CPU seconds for testing a codec on a sample.")
    delta: float = Field(description="CPU seconds for delta encoding.")
    encode: float = Field(description="CPU seconds for compression.")
    seal: float = Field(description="CPU seconds for encryption.")
    decode: float = Field(description="CPU seconds for decoding and checksumming on the receiver.")


class CodingDecision(Response):
    """A change of the compression codec."""

    at: float = Field(description="Time of the codec change, in seconds since the epoch.")
    before: str = Field(description="The previous compression codec and level.")
    after: str = Field(description="The new compression codec and level.")
    why: str = Field(description="The reason for the codec change.")
    link_bps: int = Field(description="Estimated link rate, in bytes per second.")
    encode_bps: int = Field(
        description="Single-thread speed of the new codec, in content bytes per second; 0 for raw."
    )
    ratio: float = Field(description="Compression ratio of the new codec.")


class CodingReport(Response):
    """Encoding statistics of a transferred object, over all attempts."""

    bytes: int = Field(description="Bytes of transferred content before encoding, zeros included.")
    wire_bytes: int = Field(description="Bytes after encoding, without headers and tags.")
    ratio: float | None = Field(
        description="Non-zero content bytes divided by wire_bytes; null if nothing was sent."
    )
    zero: Coded = Field(description="All-zero chunks, for which no data was sent.")
    raw: Coded = Field(description="Chunks sent uncompressed, as compression was not worthwhile.")
    lz4: Coded = Field(description="Chunks compressed with lz4.")
    zstd: Coded = Field(description="Chunks compressed with zstd.")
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
    direction: Literal["send", "receive"] = Field(description="Transfer direction from this node.")
    role: Literal["sender", "receiver"]
    peer: str = Field(description="Id of the node at the other end of the transfer.")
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
    bytes_zero: int = Field(description="Content bytes in the holes of sparse files.")
    bytes_resent: int = Field(description="Content bytes sent more than once.")
    wire_bytes: int = Field(description="Bytes sent, with headers, tags and retransmissions.")
    rate_bps: float = Field(description="Content bytes per second, over the last five seconds.")
    eta_seconds: float | None = Field(description="Estimated transfer time left; null if unknown.")
    streams: int
    mover: str = Field(description="The transfer's transport: tcp, rdma or tls.")
    protocol: int = Field(description="Transfer protocol version; 0 until a link is established.")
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
    skipped: list[FileFault] = Field(description="The first few files that the transfer skipped.")
    wire_rate_bps: float = Field(description="Bytes per second on the wire, over the last 5 s.")
    coding: CodingReport = Field(description="The transfer's compression and encoding statistics.")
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

    mode: Object = Field({}, description="The network mode: datacenter, internet or hybrid.")
    protocol: Object = Field({}, description="The data transfer protocol version in use.")
    links: list[Object] = Field([], description="Links to peers, with their streams.")
