"""The ``dwcp`` configuration keys, for data transfer between nodes."""

from typing import Literal

from pydantic import Field

from novacron.config.section import (
    REFERENCE,
    RELOADABLE,
    Bytes,
    FilePath,
    Port,
    Rate,
    Seconds,
    Section,
)


class AmstSettings(Section):
    """The multi-stream transport for file transfers and VM migrations between nodes."""

    listen_address: str | None = Field(
        None, description="Address that the data listener binds to. Unset: network.listen_address."
    )
    port: Port = Field(7403, description="TCP port for incoming data streams; 0 picks a free port.")
    protocol: Literal["auto", "v3", "v1"] = Field(
        "auto",
        description="auto: version 3 (multiple streams, C engine), falling back to version 1 (one TLS stream) if a node does not support it. v3: never fall back. v1: version 1 only.",
    )
    encryption: Literal["on", "off"] = Field(
        "on",
        description="off sends files unencrypted, but still checksummed; VM data stays encrypted. Requires dwcp.mode datacenter and the same setting on the peer.",
    )
    rdma: Literal["auto", "off"] = Field(
        "auto", description="Data transport. auto: RDMA if it works on both nodes, otherwise TCP."
    )
    rdma_device: str | None = Field(
        None,
        max_length=64,
        description="RDMA device to use, such as mlx5_0. Unset: the one that has the address of the TCP link, or else the first.",
    )
    directories: tuple[FilePath, ...] = Field(
        (),
        max_length=64,
        description="Absolute directories that peers and operators may transfer files from and to; relative paths resolve against the first. Empty: transfers in the data directory.",
    )
    streams_min: int = Field(1, ge=1, le=256, description="Minimum data connections to a peer.")
    streams_max: int = Field(256, ge=1, le=256, description="Maximum data connections to a peer.")
    streams_start: int = Field(
        0,
        ge=0,
        le=256,
        description="Initial streams per link. 0: 1 on the same host, 4 in a datacenter, otherwise 8.",
    )
    chunk_bytes: Bytes = Field(
        1024 * 1024,
        ge=65536,
        le=4 * 1024**2,
        multiple_of=4096,
        description="Chunk size in bytes: the unit of checksumming, stream assignment and resuming.",
    )
    window_bytes: Bytes = Field(
        64 * 1024**2,
        ge=4 * 1024**2,
        le=4 * 1024**3,
        description="Receive buffer per link, in bytes. Limits the link's rate to this much per round trip.",
    )
    threads: int = Field(
        0, ge=0, le=16, description="Data transfer threads. 0: one per CPU, at most 8."
    )
    migration_lanes: int = Field(
        0,
        ge=0,
        le=16,
        description="Threads and connections that carry one migrating VM's memory; the lower number of the two nodes applies. 0: one per two CPUs, at least 2 and at most 8.",
    )
    limit_bps: Rate = Field(
        0,
        description="Total send rate limit of all transfers on this node, in bytes per second. 0: no limit.",
        json_schema_extra=RELOADABLE,
    )
    link_timeout: Seconds = Field(
        30.0, description="Seconds without any stream to a peer before its link fails."
    )
    retry_for: Seconds = Field(
        3600.0, description="Seconds to keep retrying an interrupted transfer before it fails."
    )
    keep_partial: Seconds = Field(
        604800.0, description="Seconds to keep the partial files of ended transfers."
    )
    max_transfers: int = Field(
        64, ge=1, le=4096, description="Maximum concurrent data transfers; more are queued."
    )
    max_links: int = Field(64, ge=1, le=4096, description="Maximum peers with an open data link.")
    congestion: str = Field(
        "auto",
        pattern=r"^[a-z0-9_-]{1,15}$",
        json_schema_extra={"accepted": "auto, or an algorithm that the kernel offers, such as bbr"},
        description="TCP congestion control for data streams. auto: cubic on the same host and in the datacenter (or dctcp, with dwcp.acp.dctcp), otherwise bbr; falls back to cubic if this process may not use the algorithm.",
    )


class HdeSettings(Section):
    """The encoding of transferred data: compression, delta encoding and deduplication."""

    codec: Literal["auto", "off", "lz4", "zstd"] = Field(
        "auto",
        description="auto: for each chunk, the codec that transfers it fastest, or none. off: no compression, so transfer size reveals nothing about the content. lz4, zstd: always that codec, if it shrinks the chunk.",
    )
    level: int = Field(3, ge=-7, le=19, description="zstd level, if dwcp.hde.codec is zstd.")
    level_max: int = Field(9, ge=-7, le=19, description="Highest zstd level for codec auto.")
    cpu: float = Field(
        0.0,
        ge=0.0,
        le=64.0,
        description="CPU cores that encoding may use on this node; beyond that, chunks are sent uncompressed. 0: the same as dwcp.amst.threads.",
    )
    dedup: Literal["auto", "always", "never"] = Field(
        "auto",
        description="Whether a receiver deduplicates incoming files against its other files. auto: for peers on other hosts, and before overwriting files. always: for all peers. never: disabled, and received files are not indexed.",
    )
    dedup_min_bytes: Bytes = Field(
        4 * 1024**2,
        ge=256 * 1024,
        description="Minimum file size for indexing and deduplication, in bytes.",
    )
    index_max_bytes: Bytes = Field(
        256 * 1024**2,
        ge=1024**2,
        description="Disk space for the index of received blocks, in bytes; the least recently used files are evicted. 1 MiB indexes about 1 GiB of files.",
    )
    tenant: str = Field(
        "default",
        min_length=1,
        max_length=64,
        pattern=r"^[A-Za-z0-9._-]+$",
        json_schema_extra={"accepted": "letters, digits, dots, dashes and underscores"},
        description="Default tenant for transfers and for files not marked with another. One tenant's data is never reused for another.",
    )
    dictionary: FilePath | None = Field(
        None,
        max_length=4096,
        description="Compression dictionary for messages, created by novacron hde train; used with peers that have the same one. Unset: the bundled dictionary.",
    )
    keep_messages: bool = Field(
        False,
        description="Save up to 1024 transfer messages, including file names, under dwcp/messages in the data directory, for novacron hde train --from-traffic. Delete them afterwards.",
    )


class DetectionSettings(Section):
    """Measurement of the paths to peers, and detection of the network mode."""

    interval: Seconds = Field(
        1.0, ge=0.1, le=60, description="Seconds between measurements of each network path."
    )
    samples: int = Field(
        10, ge=5, le=100, description="Number of recent round trips used to rate a path."
    )
    hysteresis: float = Field(
        0.1,
        ge=0,
        le=0.5,
        description="Margin by which another mode must outscore the current one to replace it; scores range from 0 to 1.",
    )
    cool_down: Seconds = Field(
        30.0, ge=1, le=3600, description="Minimum seconds between network mode changes."
    )


class AcpWeights(Section):
    """Bandwidth weights of the traffic classes on a link. Control traffic always goes first."""

    state: int = Field(
        16, ge=1, le=1000, description="Bandwidth weight of state sync and urgent transfers."
    )
    migration: int = Field(
        4, ge=1, le=1000, description="Bandwidth weight of migrations and normal transfers."
    )
    bulk: int = Field(1, ge=1, le=1000, description="Bandwidth weight of background transfers.")


class AcpSettings(Section):
    """Adaptive congestion prevention: classifies each path and paces traffic to avoid queueing."""

    dctcp: Literal["auto", "off"] = Field(
        "off",
        description="auto: use DCTCP within the datacenter if both nodes negotiate ECN. Enable it only if the switches mark ECN, which nodes cannot detect.",
    )
    queue: Literal["on", "off"] = Field(
        "on",
        description="on: pace each link to avoid queueing on its path. off: rely on TCP congestion control.",
    )
    fairness: Literal["transfer", "flow", "greedy"] = Field(
        "transfer",
        description="How a link competes with flows that keep the queue full. transfer: as one flow, regardless of its streams. flow: as one flow per stream. greedy: never backs off on delay.",
    )
    weights: AcpWeights = AcpWeights.model_construct()


class AssSettings(Section):
    """Adaptive state synchronisation: where the cluster state is stored."""

    mode: Literal["auto", "gossip"] = Field(
        "auto",
        description="auto: raft while a leader is reachable, otherwise gossip. gossip, for a remote node: it never becomes a voter, and VMs reach or leave it only by migration.",
    )
    voters: int = Field(
        3,
        ge=1,
        le=5,
        json_schema_extra={"accepted": "1, 3 or 5"},
        description="Maximum number of voters, which store the cluster state in their own etcd; half of them, rounded down, may fail. 1: the state stays on its current node.",
    )
    port: Port = Field(
        7404, description="TCP port of this node's etcd for other voters; 0 picks a free port."
    )
    founder: bool = Field(
        False,
        description="Whether this node bootstraps the cluster state. Not needed on the node that holds the cluster CA; with external certificates, set it on one node.",
    )
    endpoints: tuple[str, ...] = Field(
        (),
        max_length=16,
        description="http(s)://host:port of an external etcd that stores the cluster state; must be the same on all nodes, from their first boot: existing state is not moved. Its gRPC gateway must be on, and its compaction, quota and backups are up to you. With its authentication on, the user needs full rights below /nc/, and a client certificate must have no common name. Empty: the nodes run their own.",
    )
    ca_certificate: FilePath | None = Field(
        None,
        description="PEM file of the CAs that may issue the certificates of dwcp.ass.endpoints. Unset: the system's trust store.",
    )
    certificate: FilePath | None = Field(
        None, description="PEM file of a client certificate for dwcp.ass.endpoints."
    )
    private_key: FilePath | None = Field(
        None, description="PEM file of the unencrypted private key of dwcp.ass.certificate."
    )
    user: str | None = Field(None, min_length=1, description="etcd user to log in as. Unset: none.")
    password: str | None = Field(
        None,
        pattern=r"^(file:.+|env:.+|credential:.+)",
        description="Reference (file:, env:, credential:) to the password of dwcp.ass.user.",
        json_schema_extra=REFERENCE,
    )


class DwcpSettings(Section):
    """The distributed WAN communication protocol."""

    mode: Literal["auto", "datacenter", "internet", "hybrid"] = Field(
        "auto",
        description="Network mode. auto detects it and uses the defaults; any other value forces that mode and applies its profile over the defaults.",
    )
    amst: AmstSettings = AmstSettings.model_construct()
    hde: HdeSettings = HdeSettings.model_construct()
    acp: AcpSettings = AcpSettings.model_construct()
    ass: AssSettings = AssSettings.model_construct()
    detection: DetectionSettings = DetectionSettings.model_construct()
