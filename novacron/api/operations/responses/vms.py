"""Response records of VM, image and task operations."""

from typing import TYPE_CHECKING, Any, Literal, get_args, get_origin

from pydantic import Field, create_model

from novacron.api.operations.responses.response import Response
from novacron.vm.settings import SETTINGS, DiskBus, NicModel


class PublishedPortView(Response):
    """A guest port that is forwarded from the VM's host, or from its private network's gateway."""

    protocol: Literal["tcp", "udp"]
    host_address: str
    host_port: int
    guest_port: int


class ReplicaView(Response):
    """The replica of a VM's disks on another node."""

    node: str | None = Field(
        description="Name of the node that holds the replica; null until a replica is complete."
    )
    copied_at: float | None = Field(description="Time of the replica's data, in epoch seconds.")
    sent_bytes: int = Field(description="Bytes sent in the last replication round.")
    why: str = Field(description="Why replication is lagging; otherwise empty.")


class HeldReplica(Response):
    """A replica stored on this node."""

    id: str = Field(description="Id of the replicated VM.")
    name: str = Field(description="Name of the replicated VM.")
    source: str = Field(description="Name of the node that hosts the replicated VM.")
    copied_at: float = Field(description="Time of the replica's data, in epoch seconds.")
    used_bytes: int = Field(description="Space that the replica uses in the storage pools.")


class ReplicaList(Response):
    """The replicas that a node holds."""

    replicas: list[HeldReplica]


def _build_settings_model(model: str, *, listed: bool) -> type[Response]:
    """Build a model of the VM settings that lists show (*listed*), or of the remaining ones."""
    fields: dict[str, Any] = {}
    for name, one in SETTINGS.items():
        if one.setting.listed != listed:
            continue
        kind, default = one.type, one.default
        if get_origin(kind) is tuple:
            kind, default = list[get_args(kind)[0]], list(default)  # type: ignore[misc]
        field_default = ... if one.setting.in_every_release else default
        fields[name] = (kind, Field(field_default, description=one.setting.in_view))
    return create_model(model, __base__=Response, **fields)


if TYPE_CHECKING:

    class _ListedSettings(Response): ...

    class _OtherSettings(Response): ...

else:
    _ListedSettings = _build_settings_model("_ListedSettings", listed=True)
    _OtherSettings = _build_settings_model("_OtherSettings", listed=False)


class VmSummary(_ListedSettings):
    """Summary of a VM."""

    id: str = Field(description="The VM's permanent id.")
    name: str = Field(description="The VM's name, unique on this node.")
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
        description="The VM's state. unresponsive: its QEMU is running but not responding. unknown: its node is unreachable, or cannot tell whether another node has taken the VM over."
    )
    why: str = Field(description="Why the VM is in this state, if notable; otherwise empty.")
    image: str | None = Field(description="Name of the image that the VM was created from.")
    addresses: list[str] = Field(description="Known IP addresses of the guest.")
    networks: list[str] = Field([], description="Names of the VM's guest networks.")
    publish: list[PublishedPortView] = Field(description="Forwarded guest ports.")
    uptime_seconds: float | None = Field(description="The VM's uptime; null unless it is running.")
    started_at: float | None = Field(description="VM start, in epoch seconds; null unless running.")
    pid: int | None = Field(description="QEMU's process id; null unless the VM is running.")
    accelerator: str | None = Field(description="VM accelerator: kvm or tcg; null unless running.")
    wanted: Literal["running", "stopped"] = Field(description="The VM's desired state.")
    restart_needed: bool = Field(False, description="Whether changed settings need a VM restart.")
    exposed: str = Field(
        "",
        description="Why the VM could not fail over now although on_node_loss is restart; otherwise empty.",
    )
    replicate_seconds: int | None = Field(
        None,
        description="Interval at which the VM's disks are replicated to another node; null if disabled.",
    )
    replica: ReplicaView | None = Field(None, description="Disk replica; null if it is disabled.")
    taken_from: str | None = Field(None, description="The node that the VM failed over from.")
    taken_at: float | None = Field(None, description="Fail-over time, in epoch seconds.")
    taken_replica_at: float | None = Field(
        None,
        description="Point in time of the replica's data, if the VM failed over from a replica.",
    )
    created_at: float = Field(description="When the VM was created, in seconds since the epoch.")
    restarts: int = Field(description="Automatic restarts since an operator last started the VM.")
    last_exit: str | None = Field(description="Description of how the VM last exited.")
    cpu_percent: float | None = Field(None, description="Recent CPU usage; 100 is one CPU.")
    node: str = Field("", description="Name of the VM's node.")
    stranded: bool = Field(
        False,
        description="Whether no running node hosts the VM; `why` then says what recovery is waiting for.",
    )
    pending_rollback: str = Field(
        "", description="The failed task that is not rolled back yet, and why; otherwise empty."
    )
    managed_by: str | None = Field(None, description="The name of the apply file that created it.")


class DiskView(Response):
    """A disk of a VM."""

    name: str = Field(description="The disk's name, also the serial number that the guest sees.")
    kind: Literal["disk", "cdrom", "seed"] = Field(description="Disk type; seed: cloud-init data.")
    pool: str
    size_bytes: int = Field(description="Virtual size of the disk, as seen by the guest.")
    used_bytes: int = Field(description="Space that the disk uses in the storage pool.")
    format: Literal["qcow2", "raw"]
    image: str | None = Field(description="Id of the disk's backing image, or of the attached ISO.")
    bus: DiskBus | None = Field(None, description="The bus of a disk; null for the other kinds.")
    limit_iops: int | None = Field(None, description="Limit on reads and writes per second.")
    limit_bytes_per_second: int | None = Field(None, description="Limit on the bandwidth.")
    managed_by: str | None = Field(None, description="The name of the apply file that created it.")


class NicView(Response):
    """A NIC of a VM."""

    kind: Literal["user", "bridge", "lan", "private"] = Field(
        description="NIC type; user: NAT through this host. lan and private: a guest network."
    )
    bridge: str | None
    mac: str
    network: str | None = Field(None, description="Name of the NIC's guest network, if any.")
    addresses: list[str] = Field([], description="The IP addresses that are reserved for the NIC.")
    mtu: int | None = Field(None, description="The NIC's MTU; null outside guest networks.")
    name: str = Field("", description="The NIC's name, net0 to net3.")
    model: NicModel = Field("virtio", description="The device that the guest sees.")
    queues: int = Field(1, description="The number of virtio queue pairs.")
    anti_spoofing: bool = Field(
        False, description="Whether frames from other MAC and IP addresses are dropped."
    )
    limit_bits_per_second: int = Field(0, description="Rate limit in each direction; 0: no limit.")
    trunk: str | None = Field(
        None, description="The VLANs whose tagged frames pass, such as 10,20-29; null for none."
    )
    host_loopback: bool = Field(
        True, description="For a user NIC: whether the guest may reach the host's loopback."
    )
    publishes: bool = Field(False, description="Whether the VM's published ports lead to it.")
    managed_by: str | None = Field(None, description="The name of the apply file that created it.")


class SnapshotView(Response):
    """A snapshot of a VM."""

    name: str
    created_at: float = Field(description="When the snapshot was taken, in epoch seconds.")
    memory: bool = Field(description="Whether the snapshot has RAM, so the VM is restored running.")
    size_bytes: int
    current: bool = Field(description="Whether the VM's disks are based on this snapshot.")


class Sockets(Response):
    """Unix sockets of a running VM on this host."""

    monitor: str | None = Field(description="A QMP monitor socket for the operator's own use.")
    screen: str | None = Field(description="The VNC socket.")


class LiveRestoreView(Response):
    """The copy of a VM's disks from a backup. Operations that need a whole disk are refused."""

    target: str = Field(description="The backup target's name.")
    backup: str = Field(description="The backup's id.")
    disks: list[str] = Field(description="The disks that are left, in the order of their copies.")
    percent: int = Field(description="How far the copy has come through the first of them.")
    problem: str = Field(description="Why the copy is waiting; otherwise empty.")


class Vm(VmSummary, _OtherSettings):
    """Full details of a VM."""

    disks: list[DiskView]
    nics: list[NicView]
    snapshots: list[SnapshotView]
    live_restore: LiveRestoreView | None = Field(
        None, description="Null unless a live restore is still copying the VM's disks."
    )
    machine_type: str = Field(
        "",
        description="QEMU's machine type. Changes only when the VM boots on a QEMU that lacks it.",
    )
    secure_boot_certificates: list[str] = Field(
        [], description="With Secure Boot, the names of the certificates in the VM's own db."
    )
    secure_boot_warning: str = Field(
        "", description="What the VM's Secure Boot keys lack, and what to do; or empty."
    )
    kernel: str | None = Field(description="Id of the kernel image for direct boot.")
    initrd: str | None = Field(description="Id of the initrd image.")
    possible_loss_seconds: float | None = Field(
        None,
        description="Age of the VM's replica: writes made in this time would be lost if the node failed.",
    )
    console_log: str = Field(description="Path of the serial console log on this host.")
    sockets: Sockets
    host_loopback_why: str = Field(
        "", description="Why the guest reaches the host's loopback although it should not."
    )


class CloudInit(Response):
    """What a VM was created with for cloud-init."""

    ssh_keys: list[str] = Field(description="SSH public keys.")
    user_data: str = Field(description="The user data, without those keys.")


class VmList(Response):
    """The VMs of a node."""

    vms: list[VmSummary]


class TaskProgress(Response):
    """The progress of a task."""

    done: int
    total: int = Field(description="The task's total units of work; 0 if unknown.")
    unit: str = Field(description="Unit of the task's progress: bytes, steps, VMs or empty.")
    text: str = Field(description="The task's current step.")
    per_second: float = Field(description="The task's progress in units per second; 0 if unknown.")
    seconds_left: float | None = Field(description="Estimated task time left; null if unknown.")


class TaskError(Response):
    """Why a task failed."""

    what: str
    why: str
    remedy: str
    code: str = Field(description="Stable error code, for use by programs.")
    node: str = Field("", description="The node on which the error happened, in a cluster.")


class Task(Response):
    """An asynchronous operation that continues after the request has returned."""

    id: str
    kind: str = Field(description="The kind of task: vm.create, image.import, …")
    subject: str = Field(description="Name of the VM or image that the task acts on.")
    state: Literal["waiting", "running", "done", "failed", "cancelled"]
    version: int = Field(description="Increases with each change; used to wait for the next.")
    progress: TaskProgress
    created_at: float = Field(description="Task creation time; epoch seconds, like all task times.")
    started_at: float | None
    finished_at: float | None
    attempts: int
    caller: str = Field(description="Who submitted the task, as named in the audit log.")
    error: TaskError | None
    result: dict[str, Any] = Field(description="The task's result, once it is done.")


class TaskStarted(Response):
    """A submitted task; poll `GET /tasks/{task}` for its progress."""

    task: Task


class TaskList(Response):
    """Tasks, newest first."""

    tasks: list[Task]


class Image(Response):
    """A disk image, ISO, kernel or initrd that VMs start from."""

    id: str
    name: str
    kind: Literal["disk", "iso", "boot"] = Field(description="Image type; boot: kernel or initrd.")
    pool: str
    format: Literal["qcow2", "raw"]
    size_bytes: int = Field(description="Virtual size of the disk in the image.")
    file_bytes: int = Field(description="The size of the image file.")
    sha256: str = Field(
        description="The hash of the stored file, after any unpacking and conversion."
    )
    created_at: float = Field(description="When the image was imported, in epoch seconds.")
    source: str = Field(description="The image's source file name or URL, without credentials.")
    used_by: list[str] = Field(description="Names of the VMs that use the image.")


class ImageList(Response):
    """The images of a node."""

    images: list[Image]


class PublishedImage(Response):
    """An image that the node can download from its publisher."""

    name: str = Field(description="The name in the catalog, such as debian/13.")
    image: str = Field(description="The image's name once it is downloaded.")
    url: str = Field(description="The image's URL, without credentials.")


class PublishedImageList(Response):
    """The image catalog of a node."""

    catalog: list[PublishedImage]


class ImageCopy(Response):
    """One stored copy of an image."""

    id: str
    pool: str
    shared: bool = Field(description="Whether the copy's storage pool is shared.")
    nodes: list[str] = Field(description="Names of the nodes that use this copy of the image.")


class ClusterImage(Image):
    """An image with all its copies. `id` and `pool` refer to one copy: this node's, if it has one."""

    reference: str = Field(description="The image's name; NAME@NODE or its id if ambiguous.")
    nodes: list[str] = Field(description="Names of the nodes that have a copy of the image.")
    copies: list[ImageCopy]
    uses: list[str] = Field(description="VMs, replicas and trash entries, each with its node.")


class ClusterImageList(Response):
    """The images of all nodes."""

    images: list[ClusterImage]


class Deleted(Response):
    """The result of a deletion."""

    deleted: str = Field(description="Id of the deleted object.")


class Pool(Response):
    """A storage pool: a directory or Ceph pool that holds images and disks."""

    name: str
    path: str
    shared: bool = Field(description="Whether all nodes mount the pool.")
    state: str = Field(
        description="available; absent: not mounted; new: empty and never used; given-up: gone for good."
    )
    id: str | None = Field(description="The pool id that the node expects in the directory.")
    size_bytes: int | None = Field(description="The pool's capacity; null while it is absent.")
    free_bytes: int | None = Field(description="The pool's free space; null while it is absent.")
    why: str = Field(description="Why the pool is unusable; otherwise empty.")
    nodes: list[str] = Field(
        [], description="In lists only: the nodes that have a pool with this id."
    )
    driver: str = Field("directory", description="directory, or rbd for a pool in Ceph.")


class AddedPool(Pool):
    """A shared directory that was added; `nodes` are those that use it."""

    notes: list[str] = Field(description="A sentence about each node that does not use it yet.")


class PoolList(Response):
    """The storage pools of a node."""

    pools: list[Pool]


class EventView(Response):
    """An event: a change to a VM, image, task or node."""

    number: int
    time: float = Field(description="Time of the event, in seconds since the epoch.")
    kind: Literal["vm", "image", "task", "node"]
    subject: str = Field(description="Id of the VM, image, task or node that changed.")
    name: str
    data: dict[str, Any] = Field(description="New state of the VM, image, task or node.")


class EventList(Response):
    """Events, oldest first."""

    events: list[EventView]
    next: int = Field(description="Event number to pass as `after` in the next request.")
    lost: bool = Field(description="Whether events after the requested number were discarded.")


class Executed(Response):
    """The result of a command run in the guest."""

    exit_code: int | None
    stdout: str
    stderr: str
    truncated: bool = Field(description="Whether the guest command's output was truncated.")


class ConsoleLog(Response):
    """The tail of a VM's serial console log."""

    text: str


class UsageSample(Response):
    """Resource usage averaged over one step. Values that were not measured are null."""

    at: int = Field(description="Start of the sampling interval, in seconds since the epoch.")
    cpu_percent: float | None = Field(description="CPU usage; 100 is one CPU.")
    memory_bytes: float | None = Field(description="Host memory in use.")
    read_bps: float | None = Field(description="Bytes per second read from disks.")
    written_bps: float | None = Field(description="Bytes per second written to disks.")
    received_bps: float | None = Field(description="Bytes per second received from the network.")
    sent_bps: float | None = Field(description="Bytes per second sent to the network.")


class UsageHistory(Response):
    """The resource usage history of a host or VM."""

    start: int = Field(description="Start of the first sampling interval, in epoch seconds.")
    end: int = Field(description="Start of the last sampling interval, which is still in progress.")
    step_seconds: int
    samples: list[UsageSample] = Field(
        description="Oldest first; periods when the host or VM was not running have no samples."
    )


class MoveCheck(Response):
    """One compatibility check of a migration's destination node."""

    part: str = Field(description="What was checked: node, processor, memory, disks or network.")
    text: str = Field(description="What the destination provides; empty if the check failed.")
    fits: bool
    what: str = Field(description="Why the destination is incompatible; empty if the check passed.")
    why: str
    remedy: str


class MovePlan(Response):
    """Feasibility and estimates for migrating a VM to another node."""

    vm: str
    node: str = Field(description="Name of the destination node.")
    live: bool = Field(description="Whether the migration would be live.")
    fits: bool = Field(description="Whether the VM can migrate to the destination.")
    checks: list[MoveCheck]
    memory_bytes: int = Field(
        description="Upper bound of the RAM to send, not counting resent dirty pages; 0 if the VM is not running."
    )
    disk_bytes: int = Field(description="Space that the VM's disks use on the source.")
    snapshot_bytes: int = Field(description="Size of the VM's snapshots.")
    image_bytes: int = Field(description="Size of the images that the destination needs first.")
    link_bytes_per_second: float | None = Field(
        description="Current rate to the destination. This and the following fields are null if `fits` is false."
    )
    written_bytes_per_second: float | None = Field(
        description="The rate at which the guest dirties its memory."
    )
    seconds: float | None = Field(
        description="Expected duration. Also null if the guest dirties memory faster than the link can send it."
    )
    downtime_seconds: float | None = Field(description="Expected VM downtime in the migration.")
    seconds_low: float | None = Field(None, description="Best-case duration of the migration.")
    seconds_high: float | None = Field(
        None, description="Worst-case duration; also null if the migration may not converge."
    )
    wire_bytes: int = Field(0, description="Expected bytes that the migration sends, compressed.")
    link_predicted: bool = Field(
        False,
        description="Whether the link rate was predicted from samples rather than briefly probed.",
    )
    promised: bool | None = Field(
        None,
        description="Whether the deadline and minimum rate are met in the worst case; null if neither was given.",
    )


class PlannedMove(Response):
    """The planned destination of one VM."""

    vm: str
    node: str | None = Field(description="The destination node; null if no node can host the VM.")
    why: str = Field(description="Why no node can host the VM; otherwise empty.")
    seconds_low: float | None = Field(None, description="Best-case duration of the migration.")
    seconds_high: float | None = Field(
        None, description="Worst-case migration time, if the guest dirties little memory."
    )


class PlannedHandover(Response):
    """The planned next gateway of one private network."""

    network: str
    node: str | None = Field(description="The next gateway; null if no other node can be it.")
    why: str = Field(description="Why no node can, or why connections will end; otherwise empty.")


class DrainPlan(Response):
    """The migrations that draining a node would perform."""

    moves: list[PlannedMove]
    gateways: list[PlannedHandover] = Field([], description="The gateways to hand over.")
    warning: str = Field("", description="Why stopping the node would cost the quorum, if so.")


class Qemu(Response):
    """The QEMU of a host."""

    version: str | None = Field(description="QEMU's version; null if no usable QEMU is installed.")
    path: str | None
    accelerator: str | None = Field(description="QEMU's accelerator: kvm, or tcg for emulation.")
    why: str = Field(description="Why this accelerator was chosen, or why no QEMU is usable.")


class Capacity(Response):
    """A host's capacity for VMs, and how much of it is committed."""

    cordoned: bool = Field(description="Whether the node refuses new VMs.")
    reason: str
    until: float | None = Field(
        None,
        description="When the cordon expires, in seconds since the epoch; null if it does not expire.",
    )
    memory_bytes: int = Field(description="The host's memory.")
    memory_committed_bytes: int = Field(description="Memory held by running VMs and by migrations.")
    memory_limit_bytes: int = Field(description="Total memory that running VMs may use.")
    cpus: int
    cpus_committed: int
    cpus_limit: int
    qemu: Qemu
