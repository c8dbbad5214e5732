"""Answer records of the operations on transfers."""

from typing import Literal

from pydantic import ConfigDict, Field

from novacron.api.operations.answers.answer import Answer, Object


class Coded(Answer):
    """Chunks that were encoded alike."""

    chunks: int = Field(description="How many.")
    bytes: int = Field(description="Bytes of content.")
    wire_bytes: int = Field(description="What they became.")


class StageSeconds(Answer):
    """CPU seconds by stage."""

    read: float = Field(description="Reading the source, and its checksum.")
    zero: float = Field(description="Looking for zeros.")
    sample: float = Field(description="Trying a codec on a part.")
    delta: float = Field(description="Differences.")
    encode: float = Field(description="Codecs.")
    seal: float = Field(description="Encryption.")
    decode: float = Field(description="At the receiver: codec, difference, checksum.")


class CodingDecision(Answer):
    """A change of the codec."""

    at: float = Field(description="Seconds since the epoch.")
    before: str = Field(description="The codec and level until then.")
    after: str = Field(description="The one from then on.")
    why: str = Field(description="In a sentence.")
    link_bps: int = Field(description="What the link was believed to take, bytes a second.")
    encode_bps: int = Field(
        description="What one thread encodes with the new one, bytes of content a second; 0: raw."
    )
    ratio: float = Field(description="Content for each byte on the wire, with the new one.")


class CodingReport(Answer):
    """What an object's content became on its way, in all attempts."""

    bytes: int = Field(description="Bytes of content, zeros included.")
    wire_bytes: int = Field(description="What it became, without headers and tags.")
    ratio: float | None = Field(
        description="Content, but for zeros, for each of wire_bytes; null where nothing was sent."
    )
    zero: Coded = Field(description="Nothing but zeros; nothing was sent for them.")
    raw: Coded = Field(description="Sent as they are, since no codec paid.")
    lz4: Coded = Field(description="Encoded with lz4.")
    zstd: Coded = Field(description="Encoded with zstd.")
    delta: Coded = Field(
        description="Sent as the difference to what the receiver had; among raw, lz4 and zstd as well."
    )
    refused_bases: int = Field(
        description="Chunks sent whole in the end, since the receiver had something else."
    )
    budget_chunks: int = Field(
        description="Chunks sent as they are, since the CPU of dwcp.hde.cpu was used up."
    )
    cpu_seconds: StageSeconds
    decisions: list[CodingDecision] = Field(
        description="The last changes of the codec, oldest first."
    )


class FileFault(Answer):
    """A file that was not moved."""

    path: str
    why: str


class Transfer(Answer):
    """A transfer; `novacron transfers show` shows the same. Bytes are of content unless a name says
    otherwise, times are seconds since the epoch."""

    id: str
    direction: Literal["send", "receive"] = Field(description="As it was asked for here.")
    role: Literal["sender", "receiver"]
    peer: str = Field(description="Id of the other node.")
    state: str = Field(
        description="waiting, connecting, moving, paused or finishing; at the end done, failed or cancelled."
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
    bytes_done: int = Field(description="Bytes of content: there, or there again; holes included.")
    bytes_moved: int = Field(description="Bytes of content that crossed the link.")
    bytes_zero: int = Field(description="Bytes of content that was a hole.")
    bytes_resent: int = Field(description="Bytes of content that was sent more than once.")
    wire_bytes: int = Field(description="On the wire: with headers, tags and what was sent again.")
    rate_bps: float = Field(description="Bytes of content a second, over the last five.")
    eta_seconds: float | None = Field(description="Until it is done; null where nobody can tell.")
    streams: int
    mover: str = Field(description="What its bytes go by: tcp, rdma or tls.")
    protocol: int = Field(description="0 before there was a link.")
    encrypted: bool
    priority: str
    limit_bps: int = Field(description="Bytes a second at most; 0: no limit.")
    floor_bps: int = Field(description="Bytes a second that others on its link leave to it.")
    deadline_at: float | None
    current: str = Field(description="The file that is moved.")
    errors: list[FileFault]
    files_skipped: int = Field(
        description="In directories that are sent: links, pipes, sockets, devices, and names that the other node would refuse."
    )
    skipped: list[FileFault] = Field(description="The first of them.")
    wire_rate_bps: float = Field(description="Bytes on the wire a second, over the last five.")
    coding: CodingReport = Field(description="How its content was encoded, or decoded.")
    bytes_deduplicated: int = Field(
        description="What the receiver held in other files, and so was not moved."
    )


class TransferList(Answer):
    """Transfers, newest first."""

    transfers: list[Transfer]


class DwcpView(Answer):
    """What a node moves data with. `wanted` is what the configuration says, `got` what it came to, and
    `why` the reason. Where nothing serves, only `why` is there."""

    model_config = ConfigDict(extra="allow")

    mode: Object = Field({}, description="The network mode.")
    protocol: Object = Field({}, description="The version that is spoken.")
    links: list[Object] = Field([], description="To other nodes, with their streams.")
