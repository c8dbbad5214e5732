"""Responses of VM, image and pool operations."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.fields import Default, ManagedBy
from novacron.responses.plans import Planned, VmPromise
from novacron.responses.vm_settings import ListedSettings, OtherSettings
from novacron.units import VmId

VmState = Literal[
    "creating",
    "starting",
    "running",
    "paused",
    "stopping",
    "stopped",
    "deleting",
    "unresponsive",
    "unknown",
]


class PublishedPortView(TypedDict):
    """A guest port that is forwarded from the VM's host, or from its private network's gateway."""

    protocol: Literal["tcp", "udp"]
    host_address: str
    host_port: int
    guest_port: int


class ReplicaView(TypedDict):
    """The replica of a VM's disks on another node."""

    node: str | None
    """Name of the node that holds the replica; null until a replica is complete."""
    copied_at: Annotated[float | None, "Time of the replica's data, in epoch seconds."]
    sent_bytes: Annotated[int, "Bytes sent in the last replication round."]
    why: Annotated[str, "Why replication is lagging; otherwise empty."]


class HeldReplica(TypedDict):
    """A replica stored on this node."""

    id: Annotated[str, "Id of the replicated VM."]
    name: Annotated[str, "Name of the replicated VM."]
    source: Annotated[str, "Name of the node that hosts the replicated VM."]
    copied_at: Annotated[float, "Time of the replica's data, in epoch seconds."]
    used_bytes: Annotated[int, "Space that the replica uses in the storage pools."]


class ReplicaList(TypedDict):
    """The replicas that a node holds."""

    replicas: list[HeldReplica]


FenceKind = Literal["locks", "watchdog", "storage", "none"]


FailoverWaitKind = Literal[
    "quorum",
    "lease",
    "planned_stop",
    "returning_nodes",
    "silent_nodes",
    "task",
    "host_fault",
    "lock_out",
    "locks",
    "watchdog",
    "copy",
    "start_order",
]


class FailoverWait(TypedDict):
    """What the fail-over of a VM waits for now. Another wait may follow it."""

    kind: Annotated[FailoverWaitKind, "The wait, as docs/reference/failover-waits.md names it."]
    what: Annotated[str, "What the VM waits for, in words."]
    until: float | None
    """When the wait ends at the latest, in epoch seconds; null if only the event in `ends` ends it."""
    ends: Annotated[str, "The event that ends the wait."]


class VmSummary(ListedSettings):
    """Summary of a VM."""

    id: Annotated[VmId, "The VM's permanent id."]
    name: Annotated[str, "The VM's name, unique on this node."]
    project: NotRequired[
        Annotated[str, "The project, with which the name begins unless it is default."]
    ]
    state: VmState
    """The VM's state. unresponsive: its QEMU is running but not responding. unknown: its node is unreachable, or cannot tell whether another node has taken the VM over."""
    why: Annotated[str, "Why the VM is in this state, if notable; otherwise empty."]
    image: Annotated[str | None, "Name of the image that the VM was created from."]
    addresses: Annotated[list[str], "Known IP addresses of the guest."]
    mac_addresses: NotRequired[Annotated[list[str], "The MAC address of each NIC."]]
    networks: NotRequired[Annotated[list[str], "Names of the VM's guest networks."]]
    publish: Annotated[list[PublishedPortView], "Forwarded guest ports."]
    uptime_seconds: Annotated[float | None, "The VM's uptime; null unless it is running."]
    started_at: Annotated[float | None, "VM start, in epoch seconds; null unless running."]
    pid: Annotated[int | None, "QEMU's process id; null unless running, and for members."]
    accelerator: Annotated[str | None, "VM accelerator: kvm or tcg; null unless running."]
    wanted: Annotated[Literal["running", "stopped"], "The VM's desired state."]
    restart_needed: NotRequired[Annotated[bool, "Whether changed settings need a VM restart."]]
    running_cpus: NotRequired[int]
    """The vCPUs that the guest has; only while `cpus` waits for the next start."""
    running_memory_bytes: NotRequired[int]
    """The memory that the guest has; only while `memory_bytes` waits for the next start."""
    exposed: NotRequired[str]
    """Why the VM could not fail over now although on_node_loss is restart; otherwise empty."""
    fence: NotRequired[FenceKind | None]
    """Only with fail-over in shared pools: what shuts the former host's writes out. locks: those of NFS 4; watchdog: it resets the host; storage: Ceph or the SAN rejects the host's writes; none: see `fence_risk`."""
    fence_seconds: NotRequired[float]
    """How much longer a fail-over takes at most, because it waits for that fence."""
    fence_risk: NotRequired[Annotated[str, "Without a fence, the risk and its remedy; else empty."]]
    failover_wait: NotRequired[Annotated[FailoverWait, "Only while the VM's fail-over waits."]]
    replicate_seconds: NotRequired[int | None]
    """Interval at which the VM's disks are replicated to another node; null if disabled."""
    replica: NotRequired[Annotated[ReplicaView | None, "Disk replica; null if it is disabled."]]
    taken_from: NotRequired[Annotated[str | None, "The node that the VM failed over from."]]
    taken_at: NotRequired[Annotated[float | None, "Fail-over time, in epoch seconds."]]
    taken_replica_at: NotRequired[float | None]
    """Point in time of the replica's data, if the VM failed over from a replica."""
    created_at: Annotated[float, "When the VM was created, in seconds since the epoch."]
    restarts: Annotated[int, "Automatic restarts since an operator last started the VM."]
    last_exit: Annotated[str | None, "Description of how the VM last exited."]
    cpu_percent: NotRequired[Annotated[float | None, "Recent CPU usage; 100 is one CPU."]]
    node: NotRequired[Annotated[str, "Name of the VM's node."]]
    stranded: NotRequired[bool]
    """Whether no running node hosts the VM; `why` then says what recovery is waiting for."""
    pending_rollback: NotRequired[str]
    """The failed task that is not rolled back yet, and why; otherwise empty."""
    managed_by: NotRequired[ManagedBy]


class DiskView(TypedDict):
    """A disk of a VM."""

    name: Annotated[str, "The disk's name. Without `serial`, also its serial number."]
    kind: Annotated[Literal["disk", "cdrom", "seed"], "Disk type; seed: cloud-init data."]
    pool: str
    size_bytes: Annotated[int, "Virtual size of the disk, as seen by the guest."]
    used_bytes: Annotated[int, "Space that the disk uses in the storage pool."]
    format: Literal["qcow2", "raw"]
    image: Annotated[str | None, "Id of the disk's backing image, or of the attached ISO."]
    bus: NotRequired[Literal["virtio", "sata", "scsi"] | None]
    """The bus of a disk; null for the other kinds."""
    limit_iops: NotRequired[Annotated[int | None, "Limit on reads and writes per second."]]
    limit_bytes_per_second: NotRequired[Annotated[int | None, "Limit on the bandwidth."]]
    imposed_iops: NotRequired[int | None]
    """The administrator's limit, which the members of a project cannot raise; null for none."""
    imposed_bytes_per_second: NotRequired[Annotated[int | None, "The same for the bandwidth."]]
    managed_by: NotRequired[ManagedBy]
    snapshot_bytes: NotRequired[int]
    """What a snapshot, restore or clone of the disk takes at once; absent if its pool is thin."""
    serial: NotRequired[str]
    """The serial number that the disk has kept from another hypervisor, if any."""


class NicView(TypedDict):
    """A NIC of a VM."""

    kind: Literal["user", "bridge", "lan", "private"]
    """NIC type; user: NAT through this host. lan and private: a guest network."""
    bridge: str | None
    mac: str
    network: NotRequired[Annotated[str | None, "Name of the NIC's guest network, if any."]]
    addresses: NotRequired[Annotated[list[str], "The IP addresses that are reserved for the NIC."]]
    mtu: NotRequired[Annotated[int | None, "The NIC's MTU; null outside guest networks."]]
    name: NotRequired[Annotated[str, "The NIC's name, net0 to net9."]]
    model: NotRequired[Annotated[Literal["virtio", "e1000e"], Default("virtio")]]
    """The device that the guest sees."""
    queues: NotRequired[Annotated[int, "The number of virtio queue pairs.", Default(1)]]
    receive_ring: NotRequired[int | None]
    """The entries of each receive queue; null unless the model is virtio."""
    anti_spoofing: NotRequired[bool]
    """Whether frames from other MAC and IP addresses are dropped."""
    limit_bits_per_second: NotRequired[Annotated[int, "Rate limit in each direction; 0: no limit."]]
    imposed_bits_per_second: NotRequired[int | None]
    """The administrator's limit, which the members of a project cannot raise; null for none."""
    trunk: NotRequired[str | None]
    """The VLANs whose tagged frames pass, such as 10,20-29; null for none."""
    host_loopback: NotRequired[Annotated[bool, Default(True)]]
    """For a user NIC: whether the guest may reach the host's loopback."""
    isolated: NotRequired[Annotated[bool, "Whether it is a trial's NIC, which reaches nothing."]]
    publishes: NotRequired[Annotated[bool, "Whether the VM's published ports lead to it."]]
    managed_by: NotRequired[ManagedBy]
    kept_address: NotRequired[str]
    """The PCI address that the NIC has kept from another hypervisor, if any, such as 00:12.0."""
    kept_name: NotRequired[str]
    """The name that udev in a Linux guest derives from `kept_address`, such as ens18."""


class SnapshotView(TypedDict):
    """A snapshot of a VM."""

    name: str
    created_at: Annotated[float, "When the snapshot was taken, in epoch seconds."]
    memory: Annotated[bool, "Whether the snapshot has RAM, so the VM is restored running."]
    size_bytes: int
    current: Annotated[bool, "Whether the VM's disks are based on this snapshot."]


class Sockets(TypedDict):
    """Unix sockets of a running VM on this host; null for the members of projects."""

    monitor: Annotated[str | None, "A QMP monitor socket for the operator's own use."]
    screen: Annotated[str | None, "The VNC socket."]


class LiveRestoreView(TypedDict):
    """The copy of a VM's disks from a backup. Operations that need a whole disk are refused."""

    target: Annotated[str, "The backup target's name."]
    backup: Annotated[str, "The backup's id."]
    disks: Annotated[list[str], "The disks that are left, in the order of their copies."]
    percent: Annotated[int, "How far the copy has come through the first of them."]
    problem: Annotated[str, "Why the copy is waiting; otherwise empty."]


class TrialNic(TypedDict):
    """What the guest of a trial has made of one NIC."""

    name: Annotated[str, "The NIC's name here, such as net0."]
    mac: str
    guest_name: Annotated[str | None, "Its name in the guest; null unless the guest agent tells."]
    addresses: Annotated[list[str], "Its addresses, other than link-local ones."]
    addresses_from: Literal["agent", "frames"] | None
    """agent: with prefixes. frames: those in the guest's ARP and neighbour discovery, maybe not all."""
    asks_dhcp: Annotated[bool, "Whether the guest asks by DHCP, which nothing answers in a trial."]
    warning: Annotated[str, "Why the guest may be unreachable on it after an import; else empty."]


class TrialInterface(TypedDict):
    """An interface of a trial's guest that has addresses but no NIC's MAC, such as a bridge."""

    guest_name: str
    addresses: list[str]


class TrialNetwork(TypedDict):
    """The names and addresses that the guest of a trial has come up with, as it claims them."""

    settled: Annotated[bool, "Whether the guest has had time to start. No warnings come earlier."]
    agent: Annotated[bool, "Whether the guest agent has answered."]
    nics: list[TrialNic]
    other_interfaces: list[TrialInterface]


class LiveImportView(TypedDict):
    """The copy of a VM's disks from a source. Operations that need a whole disk are refused."""

    source: Annotated[str, "The source's name."]
    vm: Annotated[str, "The VM's name at the source."]
    trial: Annotated[bool, "Whether the disks are only read from the source, and never copied."]
    disks: Annotated[list[str], "The disks that are left, in the order of their copies."]
    percent: Annotated[int, "An estimate of how much of the first of them has been copied."]
    copied_bytes: Annotated[int, "The data of that disk that has been copied, without holes."]
    limit_bytes_per_second: Annotated[int, "The rate limit of the copy; 0 for none."]
    written_bytes: Annotated[int | None, "What the guest has written here; null if it has not run."]
    problem: Annotated[str, "Why the copy is waiting; otherwise empty."]
    halted: Annotated[str, "Why the source's disks are no longer read; otherwise empty."]
    remedy: Annotated[str, "What to do about a halted import; otherwise empty."]
    trial_network: NotRequired[
        Annotated[TrialNetwork | None, "Null unless it is a trial with NICs."]
    ]


class UsedImage(TypedDict):
    """An image that a VM uses, even if it is no longer shared with the VM's project."""

    id: str
    name: str
    sha256: str


class GrowthView(TypedDict):
    """The size of a running guest, and how far it can grow without a restart."""

    cpus: Annotated[int, "The vCPUs that the guest has."]
    memory_bytes: Annotated[int, "The memory that the guest has."]
    plugged_memory_bytes: NotRequired[Annotated[int, "The part of it that was hot-plugged."]]
    usable_memory_bytes: NotRequired[int | None]
    """The total that the guest has lately reported, without what is offline or its kernel's own. Null without a balloon driver, or if no memory was hot-plugged."""
    max_cpus: Annotated[int, "The maximum that it was started with, or else its vCPUs."]
    max_memory_bytes: Annotated[int, "The maximum that it was started with, or else its memory."]
    memory_step_bytes: Annotated[int, "Memory is added in multiples of this size."]
    free_memory_slots: Annotated[int, "How many more steps its memory can grow by."]
    pending: Annotated[list[str], "Each change of size that waits for the next start, and why."]


class GrowthResult(TypedDict):
    """What was hot-plugged into a running VM, and what its guest has made of it."""

    id: str
    name: str
    added_cpus: int
    added_memory_bytes: int
    online_cpus: Annotated[int | None, "All vCPUs that are online; null unless the agent told."]
    online_memory_bytes: Annotated[int | None, "The same for the memory."]
    guest_advice: str
    """What is offline or unknown in the guest, and what to do there; otherwise empty."""
    warning: Annotated[str, "The entries of `failed` as one text."]
    failed: NotRequired[list[str]]
    """What the guest was to get at once and lacks, or memory that it is not known to use, and why. The task is done even so."""


class Vm(Planned, OtherSettings, VmSummary):
    """Full details of a VM."""

    disks: list[DiskView]
    nics: list[NicView]
    snapshots: list[SnapshotView]
    live_restore: NotRequired[LiveRestoreView | None]
    """Null unless a live restore is still copying the VM's disks."""
    live_import: NotRequired[LiveImportView | None]
    """Null unless the VM's disks still depend on a source."""
    machine_type: NotRequired[str]
    """QEMU's machine type. Changes only when the VM boots on a QEMU that lacks it."""
    guest_uuid: NotRequired[str]
    """The UUID that the guest sees: the setting uuid, or else the VM's id."""
    generation_id: NotRequired[str | None]
    """The VM generation ID, which changes when the guest's time goes back; null without vmgenid."""
    cpu_flags: NotRequired[list[str]]
    """The flags that the default CPU has beyond cpu_model, as QEMU names them."""
    paravirtual: NotRequired[bool]
    """Whether the CPU has KVM's paravirtual features, and the VM no HPET."""
    cpu_warning: NotRequired[str]
    """What the guest lacks of its CPU model, and whether the next start repairs that; or empty."""
    secure_boot_certificates: NotRequired[list[str]]
    """With Secure Boot, the names of the certificates in the VM's own db."""
    secure_boot_warning: NotRequired[str]
    """What the VM's Secure Boot keys lack, and what to do; or empty."""
    config_drive: NotRequired[bool]
    """Whether the seed is a ConfigDrive on a CD-ROM, for Cloudbase-Init."""
    password_in_seed: NotRequired[bool]
    """Whether the seed still offers a Windows guest its password. That ends after the first boot."""
    ejection_warning: NotRequired[str]
    """The vCPUs, DIMMs and PCI devices that the guest has ejected, and how to get them back; or empty."""
    io_threads_warning: NotRequired[str]
    """Which disks of the running VM lack the I/O thread that it asks for, and why; or empty."""
    numa_node: NotRequired[int | None]
    """The host's NUMA node that the running VM prefers; null without one, as on a host with one node."""
    numa_why: NotRequired[str]
    """Why the running VM has no NUMA node, or why its vCPUs or its memory are not all there; or empty."""
    cpu_shares_warning: NotRequired[str]
    """Why the running VM does not have its CPU shares, and what to do; or empty."""
    kernel: Annotated[str | None, "Id of the kernel image for direct boot."]
    initrd: Annotated[str | None, "Id of the initrd image."]
    possible_loss_seconds: NotRequired[float | None]
    """Age of the VM's replica: writes made in this time would be lost if the node failed."""
    console_log: Annotated[str, "Path of the serial console log on this host; empty for members."]
    sockets: Sockets
    host_loopback_why: NotRequired[str]
    """Why the guest reaches the host's loopback although it should not."""
    confinement_warning: NotRequired[str]
    """Why the running QEMU is less confined than a new one, and what to do; or empty."""
    images: NotRequired[Annotated[list[UsedImage], "The images of the disks, kernel and initrd."]]
    notes: NotRequired[list[str]]
    """Only in the response to an edit: what does not follow the VM to another project, or why it has not grown."""
    growth: NotRequired[GrowthView | None]
    """Null unless the VM is running, and has a maximum or was started with one."""
    grown: NotRequired[GrowthResult]
    """Only in the response to an edit of the size of a running VM that was started with a maximum."""
    growth_task: NotRequired[str]
    """In place of `grown` while the VM is still growing: the id of the task, which has that result."""
    promises: NotRequired[list[VmPromise]]
    """Only in the response to a read: what was asked for the VM, and whether each holds. Fail-over is judged for this VM alone, by the other nodes' last reports; `GET /cluster/vm-checks` asks them."""
    unchecked: NotRequired[Annotated[list[str], "Why `promises` may be incomplete."]]
    taken_why: NotRequired[str]
    """Only after a fail-over from a node that was up: the storage or link that its host had lost."""


class CloudInit(TypedDict):
    """What a VM was created with for cloud-init."""

    ssh_keys: Annotated[list[str], "SSH public keys."]
    user_data: Annotated[str, "The user data, without those keys."]


class VmList(TypedDict):
    """The VMs of a node."""

    vms: list[VmSummary]


class ImageDefaults(TypedDict):
    """The hardware that a new VM gets from its image, unless its request has these fields."""

    cpus: int
    memory_bytes: int
    max_cpus: int
    max_memory_bytes: int
    os: Literal["linux", "windows"]
    chipset: Literal["i440fx", "q35"]
    firmware: Literal["bios", "uefi"]
    secure_boot: bool
    tpm: bool
    disk_bus: Literal["virtio", "sata", "scsi"]
    nic_model: Literal["virtio", "e1000e"]
    display: Literal["none", "vnc"]
    hyperv: Literal["auto", "on", "off"]
    clock: Literal["auto", "utc", "local"]


class ImageFile(TypedDict):
    id: str
    name: str
    project: NotRequired[
        Annotated[str, "The project, with which the name begins unless it is default."]
    ]
    kind: Annotated[Literal["disk", "iso", "boot"], "Image type; boot: kernel or initrd."]
    pool: str
    format: Literal["qcow2", "raw"]
    size_bytes: Annotated[int, "Virtual size of the disk in the image."]
    file_bytes: Annotated[int, "The size of the image file."]
    sha256: Annotated[str, "The hash of the stored file, after any unpacking and conversion."]
    created_at: Annotated[float, "When the image was imported, in epoch seconds."]
    source: Annotated[str, "The image's source file name or URL, without credentials; or its VM."]
    defaults: NotRequired[Annotated[ImageDefaults, "Only of an image that was created from a VM."]]


class Image(ImageFile):
    """A disk image, ISO, kernel or initrd that VMs start from."""

    used_by: Annotated[list[str], "Names of the VMs that use the image."]


class ImageList(TypedDict):
    """The images of a node."""

    images: list[Image]


class PublishedImage(TypedDict):
    """An image that the node can download from its publisher."""

    name: Annotated[str, "The name in the catalog, such as debian/13."]
    image: Annotated[str, "The image's name once it is downloaded."]
    url: Annotated[str, "The image's URL, without credentials."]


class PublishedImageList(TypedDict):
    """The image catalog of a node."""

    catalog: list[PublishedImage]


class ImageCopy(TypedDict):
    """One stored copy of an image."""

    id: str
    pool: str
    shared: Annotated[bool, "Whether the copy's storage pool is shared."]
    nodes: Annotated[list[str], "Names of the nodes that use this copy of the image."]


class ClusterImage(Image):
    """An image with all its copies. `id` and `pool` refer to one copy: this node's, if it has one."""

    reference: Annotated[str, "The image's name; NAME@NODE or its id if ambiguous."]
    nodes: Annotated[list[str], "Names of the nodes that have a copy of the image."]
    copies: list[ImageCopy]
    uses: Annotated[list[str], "VMs, replicas and trash entries, each with its node."]


class ClusterImageList(TypedDict):
    """The images of all nodes."""

    images: list[ClusterImage]


class Deleted(Planned):
    """The result of a deletion."""

    deleted: Annotated[str, "Id of the deleted object."]
    notes: NotRequired[Annotated[list[str], "For a project: its VMs that stay at other sites."]]


class Pool(TypedDict):
    """A storage pool: a directory, Ceph pool or volume group that holds images and disks."""

    name: str
    path: str
    shared: Annotated[bool, "Whether all nodes mount the pool."]
    state: str
    """available; absent: not mounted; new: empty and never used; given-up: gone for good."""
    id: Annotated[str | None, "The pool id that the node expects in the directory."]
    size_bytes: Annotated[int | None, "The pool's capacity; null while it is absent."]
    free_bytes: Annotated[int | None, "The pool's free space; null while it is absent."]
    why: Annotated[str, "Why the pool is unusable; otherwise empty."]
    nodes: NotRequired[list[str]]
    """In lists only: the nodes that have a pool with this id."""
    driver: NotRequired[Annotated[str, Default("directory")]]
    """directory, rbd for a pool in Ceph, or lvm for a volume group."""
    no_failover: NotRequired[str]
    """Only for a shared pool that refuses fail-over: why it does."""
    fence: NotRequired[FenceKind | None]
    """Only for a cluster's shared pool that allows fail-over: what shuts a lost host's writes out. locks: those of NFS 4; watchdog: it resets the host; storage: Ceph or the SAN rejects the host's writes; none: see `fence_risk`."""
    fence_seconds: NotRequired[float]
    """How much longer a fail-over takes at most, because it waits for that fence."""
    fence_risk: NotRequired[Annotated[str, "Without a fence, the risk and its remedy; else empty."]]
    full_size: NotRequired[bool]
    """Present and true if each disk and snapshot takes its full size from the start."""
    warnings: NotRequired[list[str]]
    """Only when it is added: the nodes that cannot use a Ceph pool, or where the file locks of a shared directory do not work or were not tested."""


class PoolLockResult(TypedDict):
    """Whether a node's host shares its file locks in a pool with the other hosts."""

    node: str
    result: Literal["passed", "local", "unsupported", "untested"]
    """local: a lock did not stop another host; unsupported: the file system has no locks."""
    why: Annotated[str, "Why the node is untested; otherwise empty."]


class AddedPool(Pool):
    """A shared directory that was added; `nodes` are those that use it."""

    notes: Annotated[list[str], "A sentence about each node that does not use it yet."]
    locks: NotRequired[Annotated[list[PoolLockResult], "The test of file locks, for each node."]]


class AddedLvmPool(Pool):
    """A volume group that was added; `nodes` are those that use it."""

    notes: Annotated[list[str], "A sentence about each node that does not use it, and what to do."]
    failover: Annotated[
        bool, "Whether SCSI reservations lock a host out, so that VMs can fail over."
    ]


class GrownPool(Pool):
    """An LVM pool after it was extended over its LUN."""

    added_bytes: Annotated[int, "0 if the LUN has not grown."]
    notes: Annotated[list[str], "A sentence about each node that was not asked."]


class PoolList(TypedDict):
    """The storage pools of a node."""

    pools: list[Pool]


class Executed(TypedDict):
    """The result of a command run in the guest."""

    exit_code: int | None
    stdout: str
    stderr: str
    truncated: Annotated[bool, "Whether the guest command's output was truncated."]


class ConsoleLog(TypedDict):
    """The tail of a VM's serial console log."""

    text: str


class MoveCheck(TypedDict):
    """One compatibility check of a migration's destination node."""

    part: Annotated[str, "What was checked: node, processor, memory, disks or network."]
    text: Annotated[str, "What the destination provides; empty if the check failed."]
    fits: bool
    what: Annotated[str, "Why the destination is incompatible; empty if the check passed."]
    why: str
    remedy: str


class MovePlan(TypedDict):
    """Feasibility and estimates for migrating a VM to another node."""

    vm: str
    node: Annotated[str, "Name of the destination node."]
    live: Annotated[bool, "Whether the migration would be live."]
    fits: Annotated[bool, "Whether the VM can migrate to the destination."]
    checks: list[MoveCheck]
    warning: NotRequired[
        Annotated[str, "The copies and backups that end if the VM leaves the site."]
    ]
    memory_bytes: int
    """Upper bound of the RAM to send, not counting resent dirty pages; 0 if the VM is not running."""
    disk_bytes: Annotated[int, "Space that the VM's disks use on the source."]
    snapshot_bytes: Annotated[int, "Size of the VM's snapshots."]
    image_bytes: Annotated[int, "Size of the images that the destination needs first."]
    link_bytes_per_second: float | None
    """Current rate to the destination. This and the following fields are null if `fits` is false."""
    written_bytes_per_second: float | None
    """The rate at which the guest dirties its memory. Also null if it is paused for the whole transfer."""
    seconds: float | None
    """Expected duration. Also null if the guest dirties memory faster than the link can send it."""
    downtime_seconds: Annotated[float | None, "Expected VM downtime in the migration."]
    seconds_low: NotRequired[Annotated[float | None, "Best-case duration of the migration."]]
    seconds_high: NotRequired[float | None]
    """Worst-case duration; also null if the migration may not converge."""
    wire_bytes: NotRequired[Annotated[int, "Expected bytes that the migration sends, compressed."]]
    link_predicted: NotRequired[bool]
    """Whether the link rate was predicted from samples rather than briefly probed."""
    promised: NotRequired[bool | None]
    """Whether the deadline and minimum rate are met in the worst case; null if neither was given."""
    warnings: NotRequired[list[str]]
    """Guests that would be throttled, paused throughout or disconnected, and a network that is down."""


class PlannedMove(TypedDict):
    """The planned destination of one VM."""

    vm: str
    node: Annotated[str | None, "The destination node; null if no node can host the VM."]
    why: Annotated[str, "Why no node can host the VM; otherwise empty."]
    seconds_low: NotRequired[Annotated[float | None, "Best-case duration of the migration."]]
    seconds_high: NotRequired[float | None]
    """Worst-case migration time, if the guest dirties little memory."""


class PlannedHandover(TypedDict):
    """The planned next gateway of one private network."""

    network: str
    node: Annotated[str | None, "The next gateway; null if no other node can be it."]
    why: Annotated[str, "Why no node can, or why connections will end; otherwise empty."]


class DrainPlan(Planned):
    """The migrations that draining a node would perform."""

    moves: list[PlannedMove]
    gateways: NotRequired[Annotated[list[PlannedHandover], "The gateways to hand over."]]
    warning: NotRequired[Annotated[str, "What stopping the node costs, such as the quorum."]]
    warnings: NotRequired[list[str]]
    """Guests that would be throttled, paused throughout or disconnected, and a network that is down."""


class Qemu(TypedDict):
    """The QEMU of a host."""

    version: Annotated[str | None, "QEMU's version; null if no usable QEMU is installed."]
    path: str | None
    accelerator: Annotated[str | None, "QEMU's accelerator: kvm, or tcg for emulation."]
    why: Annotated[str, "Why this accelerator was chosen, or why no QEMU is usable."]


class Commitment(TypedDict):
    cordoned: Annotated[bool, "Whether the node refuses new VMs."]
    reason: str
    until: NotRequired[float | None]
    """When the cordon expires, in seconds since the epoch; null if it does not expire."""
    memory_bytes: Annotated[int, "The host's memory."]
    memory_committed_bytes: Annotated[int, "Memory held by running VMs and by migrations."]
    memory_limit_bytes: Annotated[int, "Total memory that the running VMs and one more may use."]
    memory_start_limit_bytes: NotRequired[int]
    """The same for a start, a fail-over or a drain, which may use most of an automatic reserve."""
    memory_reserved_bytes: NotRequired[int]
    """Memory that the host keeps back for itself and for the QEMUs of its running VMs."""
    memory_reserved_per_vm_bytes: NotRequired[int]
    """What each running VM adds to that; 0 if `vm.reserved_memory_bytes` is set."""
    cpus: int
    cpus_committed: int
    cpus_limit: int


class Capacity(Planned, Commitment):
    """A host's capacity for VMs, and how much of it is committed."""

    qemu: Qemu
