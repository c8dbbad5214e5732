"""Answer records of the operations on machines, images and tasks."""

from typing import TYPE_CHECKING, Any, Literal, get_args, get_origin

from pydantic import Field, create_model

from novacron.api.operations.answers.answer import Answer
from novacron.vm.settings import SETTINGS


class PublishedPortView(Answer):
    """A port of the guest that this host answers for."""

    protocol: Literal["tcp", "udp"]
    host_address: str
    host_port: int
    guest_port: int


class ReplicaView(Answer):
    """The copy of a machine's disks on another node."""

    node: str | None = Field(description="Name of that node; null: no copy is whole yet.")
    copied_at: float | None = Field(description="As of when it is; seconds since the epoch.")
    sent_bytes: int = Field(description="What the last round took.")
    why: str = Field(description="Why it falls behind; else empty.")


class HeldReplica(Answer):
    """A replica, as the node that holds it has it."""

    id: str = Field(description="The id of its machine.")
    name: str = Field(description="The name of its machine.")
    source: str = Field(description="Name of the node that sent it.")
    copied_at: float = Field(description="As of when it is; seconds since the epoch.")
    used_bytes: int = Field(description="What it takes of the pools.")


class ReplicaList(Answer):
    """The replicas that a node holds."""

    replicas: list[HeldReplica]


def _settings(model: str, *, listed: bool) -> type[Answer]:
    """The fields of the VM's settings that a list shows, or of the others."""
    fields: dict[str, Any] = {}
    for name, one in SETTINGS.items():
        if one.setting.listed != listed:
            continue
        kind, default = one.type, one.default
        if get_origin(kind) is tuple:
            kind, default = list[get_args(kind)[0]], list(default)  # type: ignore[misc]
        given = ... if one.setting.in_every_release else default
        fields[name] = (kind, Field(given, description=one.setting.in_view))
    return create_model(model, __base__=Answer, **fields)


if TYPE_CHECKING:

    class _ListedSettings(Answer): ...

    class _OtherSettings(Answer): ...

else:
    _ListedSettings = _settings("_ListedSettings", listed=True)
    _OtherSettings = _settings("_OtherSettings", listed=False)


class VmSummary(_ListedSettings):
    """A virtual machine in short."""

    id: str = Field(description="Never changes.")
    name: str = Field(description="Unique on this node.")
    state: Literal[
        "creating",
        "starting",
        "running",
        "paused",
        "stopping",
        "stopped",
        "deleting",
        "unresponsive",
        "unknown",
    ] = Field(
        description="What it is doing. unresponsive: it runs, and its QEMU does not answer. unknown: it is on another node, which does not answer."
    )
    why: str = Field(description="Why it is in this state, where that is worth a word; else empty.")
    image: str | None = Field(description="Name of the image it was created from.")
    addresses: list[str] = Field(description="IP addresses of the guest, as far as known.")
    publish: list[PublishedPortView] = Field(
        description="Ports of the guest that this host answers for."
    )
    uptime_seconds: float | None = Field(description="Null unless it runs.")
    started_at: float | None = Field(description="Seconds since the epoch; null unless it runs.")
    pid: int | None = Field(description="Process id of its QEMU; null unless it runs.")
    accelerator: str | None = Field(description="kvm, or tcg for emulation; null unless it runs.")
    wanted: Literal["running", "stopped"] = Field(description="What its operator asked for last.")
    restart_needed: bool = Field(
        False, description="Whether a change to it waits for the next start."
    )
    exposed: str = Field(
        "",
        description="Why no other node would start it now, although on_node_loss is restart; else empty.",
    )
    replicate_seconds: int | None = Field(
        None, description="How often its disks are copied to another node; null: never."
    )
    replica: ReplicaView | None = Field(None, description="Null: it is to have none.")
    taken_from: str | None = Field(
        None, description="Name of the lost node that this one has taken it from."
    )
    taken_at: float | None = Field(None, description="When; seconds since the epoch.")
    taken_replica_at: float | None = Field(
        None, description="As of when its disks were, if it went on from a replica then."
    )
    created_at: float = Field(description="Seconds since the epoch.")
    restarts: int = Field(description="By the node, since its operator started it.")
    last_exit: str | None = Field(description="How it ended last, in a sentence.")
    cpu_percent: float | None = Field(None, description="Recent use; 100 is one processor.")
    node: str = Field("", description="Name of the node that it is on.")
    stranded: bool = Field(
        False, description="Whether no running node has it; `why` then says what it waits for."
    )
    pending_rollback: str = Field(
        "", description="The failed task that is not rolled back yet, and why; else empty."
    )


class DiskView(Answer):
    """A disk of a machine."""

    name: str = Field(description="Also the serial number that the guest sees.")
    kind: Literal["disk", "cdrom", "seed"] = Field(description="seed: what cloud-init reads.")
    pool: str
    size_bytes: int = Field(description="What the guest sees.")
    used_bytes: int = Field(description="What it takes of the pool.")
    format: Literal["qcow2", "raw"]
    image: str | None = Field(description="Id of the image that it stands on or shows.")


class NicView(Answer):
    """A network card of a machine."""

    kind: Literal["user", "bridge"] = Field(description="user: a network behind this host.")
    bridge: str | None
    mac: str


class SnapshotView(Answer):
    """A state that a machine can return to."""

    name: str
    created_at: float = Field(description="Seconds since the epoch.")
    memory: bool = Field(description="Whether it returns running, as it was.")
    size_bytes: int
    current: bool = Field(description="Whether the machine's disks stand on it.")


class Sockets(Answer):
    """Unix sockets of a running machine on this host."""

    monitor: str | None = Field(description="A QMP monitor of your own.")
    screen: str | None = Field(description="VNC.")


class Vm(VmSummary, _OtherSettings):
    """A virtual machine, whole."""

    disks: list[DiskView]
    nics: list[NicView]
    snapshots: list[SnapshotView]
    machine_type: str = Field(
        "",
        description="QEMU's machine type. Changes only when the VM boots on a QEMU that lacks it.",
    )
    kernel: str | None = Field(description="Id of the image that is started directly.")
    initrd: str | None = Field(description="Id of the image with its initial file system.")
    possible_loss_seconds: float | None = Field(
        None,
        description="The age of its replica: what it wrote in that time would be lost with its node.",
    )
    console_log: str = Field(description="File on this host with what the serial console showed.")
    sockets: Sockets


class VmList(Answer):
    """The machines of a node."""

    vms: list[VmSummary]


class TaskProgress(Answer):
    """How far a task is."""

    done: int
    total: int = Field(description="0: nobody can tell.")
    unit: str = Field(description="bytes, steps or empty.")
    text: str = Field(description="What it is doing.")
    per_second: float = Field(description="How much of it a second; 0: nobody can tell.")
    seconds_left: float | None = Field(description="Until it is through; null: nobody can tell.")


class TaskError(Answer):
    """Why a task failed."""

    what: str
    why: str
    remedy: str
    code: str = Field(description="Stable; what programs decide on.")


class Task(Answer):
    """Work that goes on after the call that asked for it."""

    id: str
    kind: str = Field(description="vm.create, image.import, …")
    subject: str = Field(description="Name of the machine or image.")
    state: Literal["waiting", "running", "done", "failed", "cancelled"]
    version: int = Field(description="Grows with each change; to wait for the next.")
    progress: TaskProgress
    created_at: float = Field(description="Seconds since the epoch, as all times.")
    started_at: float | None
    finished_at: float | None
    attempts: int
    caller: str = Field(description="Who asked for it, as in the audit log.")
    error: TaskError | None
    result: dict[str, Any] = Field(description="What came of it, once it is done.")


class TaskStarted(Answer):
    """A task that goes on; `GET /tasks/{task}` says how far it is."""

    task: Task


class TaskList(Answer):
    """Tasks, newest first."""

    tasks: list[Task]


class Image(Answer):
    """A file that machines start from."""

    id: str
    name: str
    kind: Literal["disk", "iso", "boot"] = Field(description="boot: a kernel or initial system.")
    pool: str
    format: Literal["qcow2", "raw"]
    size_bytes: int = Field(description="The size of the disk in the image.")
    file_bytes: int = Field(description="The size of the file.")
    sha256: str = Field(description="The hash of the file as it was imported.")
    created_at: float = Field(description="Seconds since the epoch.")
    source: str = Field(description="File name or URL it came from, without credentials.")
    used_by: list[str] = Field(description="Names of the machines that need it.")


class ImageList(Answer):
    """The images of a node."""

    images: list[Image]


class ImageCopy(Answer):
    """A file with an image's content."""

    id: str
    pool: str
    shared: bool = Field(description="Whether its pool is shared.")
    nodes: list[str] = Field(description="Names of the nodes that use this file.")


class ClusterImage(Image):
    """All copies of one content under one name. `id` and `pool` are those of one copy: this node's, if any."""

    reference: str = Field(description="Its name; NAME@NODE or its id if that is ambiguous.")
    nodes: list[str] = Field(description="Names of the nodes that have a copy.")
    copies: list[ImageCopy]
    uses: list[str] = Field(description="VMs, replicas and trash entries, each with its node.")


class ClusterImageList(Answer):
    """The images of all nodes."""

    images: list[ClusterImage]


class Deleted(Answer):
    """What is gone."""

    deleted: str = Field(description="Its id.")


class Pool(Answer):
    """A directory that images and disks lie in."""

    name: str
    path: str
    shared: bool = Field(description="Whether all nodes mount it.")
    state: str = Field(description="available; absent: not mounted; new: empty and never used.")
    id: str | None = Field(description="The identity that the node expects in it.")
    size_bytes: int | None = Field(description="Null while it is absent.")
    free_bytes: int | None = Field(description="Null while it is absent.")
    why: str = Field(description="Why it cannot be used; else empty.")
    nodes: list[str] = Field(
        [], description="In a list: the nodes that have a pool of this identity."
    )


class PoolList(Answer):
    """The pools of a node."""

    pools: list[Pool]


class EventView(Answer):
    """A change."""

    number: int
    time: float = Field(description="Seconds since the epoch.")
    kind: Literal["vm", "image", "task", "node"]
    subject: str = Field(description="Id of what changed.")
    name: str
    data: dict[str, Any] = Field(description="What is so now.")


class EventList(Answer):
    """What changed, oldest first."""

    events: list[EventView]
    next: int = Field(description="What to give as `after` the next time.")
    lost: bool = Field(description="Whether the node no longer has all that came after the number.")


class Executed(Answer):
    """How a command in the guest ended."""

    exit_code: int | None
    stdout: str
    stderr: str
    truncated: bool = Field(description="Whether it said more than is kept.")


class ConsoleLog(Answer):
    """The end of what a serial console showed."""

    text: str


class UsageSample(Answer):
    """Means over one step. Null: it was not measured."""

    at: int = Field(description="When the step began; seconds since the epoch.")
    cpu_percent: float | None = Field(description="Processor use; 100 is one processor.")
    memory_bytes: float | None = Field(description="Host memory in use.")
    read_bps: float | None = Field(description="Bytes a second from disks.")
    written_bps: float | None = Field(description="Bytes a second to disks.")
    received_bps: float | None = Field(description="Bytes a second from the network.")
    sent_bps: float | None = Field(description="Bytes a second to the network.")


class UsageHistory(Answer):
    """What a host or a machine has used."""

    start: int = Field(description="The time of the first step; seconds since the epoch.")
    end: int = Field(description="Start of its last step, which goes on.")
    step_seconds: int
    samples: list[UsageSample] = Field(description="Oldest first; none for when it did not run.")


class MoveCheck(Answer):
    """What another node has for a machine."""

    part: str = Field(description="node, processor, memory, disks or network.")
    text: str = Field(description="What there is; empty where it does not fit.")
    fits: bool
    what: str = Field(description="What does not fit; else empty.")
    why: str
    remedy: str


class MovePlan(Answer):
    """What moving a machine to another node would mean."""

    vm: str
    node: str = Field(description="Name of the other node.")
    live: bool = Field(description="Whether it would go on running.")
    fits: bool = Field(description="Whether it can go there.")
    checks: list[MoveCheck]
    memory_bytes: int = Field(
        description="Memory to send, at most; changed pages go again; 0: it does not run."
    )
    disk_bytes: int = Field(description="The space that its disks take here.")
    snapshot_bytes: int = Field(description="The size of its snapshots.")
    image_bytes: int = Field(description="The size of the images that the other node needs first.")
    link_bytes_per_second: float | None = Field(
        description="The current rate to the other node. This and the next fields are null if it does not fit."
    )
    written_bytes_per_second: float | None = Field(
        description="The rate at which the guest changes its memory."
    )
    seconds: float | None = Field(
        description="The expected duration. Null also where the guest writes faster than the link carries."
    )
    downtime_seconds: float | None = Field(description="How long the guest would stand still.")
    seconds_low: float | None = Field(None, description="The duration at best.")
    seconds_high: float | None = Field(
        None, description="At worst; null also where it may not end."
    )
    wire_bytes: int = Field(0, description="What all of it is expected to come to, compressed.")
    link_predicted: bool = Field(
        False, description="Whether the link is predicted from samples, or was tried for a moment."
    )
    promised: bool | None = Field(
        None, description="Whether deadline and floor hold at worst; null where none was given."
    )


class PlannedMove(Answer):
    """Where a machine would go."""

    vm: str
    node: str | None = Field(description="Null: no node can take it.")
    why: str = Field(description="Why none can; else empty.")
    seconds_low: float | None = Field(None, description="The duration of its move at best.")
    seconds_high: float | None = Field(None, description="At worst, if its guest writes little.")


class DrainPlan(Answer):
    """Where the machines of a node would go."""

    moves: list[PlannedMove]


class Qemu(Answer):
    """The QEMU of a host."""

    version: str | None = Field(description="Null where there is none that will do.")
    path: str | None
    accelerator: str | None = Field(description="kvm, or tcg for emulation.")
    why: str = Field(description="Why this accelerator, or why there is no QEMU.")


class Capacity(Answer):
    """What a host has for machines, and what they were promised."""

    cordoned: bool = Field(description="Whether it takes no new machines.")
    reason: str
    until: float | None = Field(
        None, description="When that ends by itself, in seconds since the epoch; null: it does not."
    )
    memory_bytes: int = Field(description="The host's memory.")
    memory_committed_bytes: int = Field(
        description="Taken by running machines and by moves under way."
    )
    memory_limit_bytes: int = Field(description="What those that run may have together.")
    cpus: int
    cpus_committed: int
    cpus_limit: int
    qemu: Qemu
