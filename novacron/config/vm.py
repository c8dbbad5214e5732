"""The sections ``vm`` and ``orchestration``; see :mod:`novacron.config.schema` for how."""

from typing import Annotated, Literal

from pydantic import Field

from novacron.config.section import FilePath, Seconds, Section, Size


class VmSettings(Section):
    """Virtual machines of this host."""

    accelerator: Literal["auto", "kvm", "tcg"] = Field(
        "auto",
        description="auto: KVM where a short probe finds it fast, else emulation (tcg). `novacron status` says which and why.",
    )
    qemu: FilePath | None = Field(
        None, description="QEMU's program. Unset: qemu-system-x86_64 of the search path."
    )
    pools: dict[str, FilePath] = Field(
        default_factory=dict,
        description="Name to absolute directory of pools that images and disks may lie in, besides local, which is in the data directory.",
    )
    shared_pools: tuple[str, ...] = Field(
        (), max_length=64, description="Those of vm.pools that every node mounts."
    )
    bridges: tuple[str, ...] = Field(
        (), max_length=64, description="Bridges of this host that machines may be connected to."
    )
    memory_overcommit: float = Field(
        1.0,
        ge=0.1,
        le=10,
        description="Memory that machines may have together, as a multiple of this host's less vm.reserved_memory_bytes.",
    )
    cpu_overcommit: float = Field(
        8.0,
        ge=0.1,
        le=1000,
        description="Processors that running machines may have together, as a multiple of this host's.",
    )
    reserved_memory_bytes: Size = Field(
        512 * 1024**2,
        description="Memory kept for the host and the node, in bytes. Another 8 MiB for each GiB of guest memory are kept for page tables.",
    )
    reserved_disk_bytes: Size = Field(
        1024**3,
        description="Free space of a pool that imports, clones and exports leave alone, in bytes.",
    )
    launcher: FilePath | None = Field(
        None,
        description="Socket of a launcher that a service manager runs. Unset: the node starts its own, which outlives it.",
    )
    network_service: FilePath | None = Field(
        None,
        description="Socket of the service that creates tap devices for vm.bridges. Unset: the node creates them itself, which takes root or CAP_NET_ADMIN.",
    )
    user: str | None = Field(
        None,
        max_length=32,
        description="User that QEMU runs as where the node runs as root. Unset: novacron-vm if there is one, else nobody, if that user can reach the data directory.",
    )


class OrchestrationSettings(Section):
    """Tasks, and how machines are held to what their operators want."""

    parallel_tasks: int = Field(8, ge=1, le=1000, description="Tasks that may run at once.")
    parallel_starts: int = Field(
        4, ge=1, le=1000, description="Machines that are started at once with the node."
    )
    ready_timeout: Seconds = Field(
        120.0,
        description="Seconds that machines are waited for by those to be started after them; then these are started all the same.",
    )
    shutdown_timeout: Seconds = Field(
        120.0,
        description="Seconds that a guest has to shut down when its host does; then it is powered off.",
    )
    drain_retry_timeout: Seconds = Field(
        180.0,
        description="Seconds without a successful migration after which the drain before a host shutdown stops retrying.",
    )
    restart_delay: Seconds = Field(
        1.0,
        description="Seconds until a machine that ended by itself is started again; doubled each time up to five minutes.",
    )
    labels: dict[str, str] = Field(
        default_factory=dict,
        description="What this host is to be known by, such as rack or disk, for whoever places machines.",
    )
    fill_to: float = Field(
        1.0,
        ge=0,
        le=1,
        description="Share of a host's processors or memory up to which new machines fill it before the next one; 0 spreads them evenly.",
    )
    by_lifetimes: bool = Field(
        True,
        description="Whether a machine goes where others are expected to stay as long as it, so that hosts become empty.",
    )
    rebalance_after: Annotated[float, "seconds"] = Field(
        0.0,
        ge=0,
        le=86400,
        description="Seconds that this host must have been fuller than fill_to, with room elsewhere, until a machine leaves it by itself: the one whose move gains most. 0: none does.",
    )
    trash_retention: Seconds = Field(
        7 * 86400.0,
        description="Seconds for which the trash keeps what a restore, a rollback, a fail-over or the removal of a disk displaced. Only time in which the node runs counts.",
    )
    keep_tasks: int = Field(500, ge=10, le=100000, description="Ended tasks that are kept.")
