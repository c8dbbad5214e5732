"""The stored record of a VM: complete, so that its QEMU can be started from it alone, on any node.

Records are flat JSON. A field that a later release adds has a default, so that every release reads what an
earlier one stored, and states its version (:mod:`novacron.vm.versions`), so that no earlier one drops it.
"""

from typing import Annotated, Literal, Self

from pydantic import Field, field_serializer, field_validator

from novacron.files.stored import OMITTED_IF_EMPTY, Stored, new_id
from novacron.pacing import clock
from novacron.parsing.project_names import SEPARATOR, project_of
from novacron.units import VmId
from novacron.vm.image_defaults import ImageDefaults
from novacron.vm.pci_layout import PciLayout
from novacron.vm.settings import NAME_PATTERN as NAME_PATTERN
from novacron.vm.settings import DiskBus, HardwareSettings, NicModel, PolicySettings
from novacron.vm.trial_report import TrialReport
from novacron.vm.versions import (
    EJECTION_SPEC_VERSION,
    FIRST_SPEC_VERSION,
    GROWTH_SPEC_VERSION,
    GUEST_VIEW_SPEC_VERSION,
    PROJECTS_SPEC_VERSION,
    REBUILD_SPEC_VERSION,
    SPEC_VERSION,
    SPEED_SPEC_VERSION,
    TRIAL_NICS_SPEC_VERSION,
    WINDOWS_SPEC_VERSION,
    Since,
    required_version,
)

NO_VM_ID = VmId("")
"""Stands for no VM, or for one that has no id yet."""
MAX_ANCESTORS = 16
MAX_FORMER_NAMES = 8
MEMORY_SLOTS = 32
"""Each growth of memory takes one. vhost-net maps at most 64 regions. The guest sees the number."""
NIC_SLOTS = (3, 4, 5, 6, 27, 26, 25, 24, 23, 22)
"""By the NIC's number. From the fifth on they are the last slots of disks, which every running guest has."""
MAX_NICS = len(NIC_SLOTS)
LAYOUT_FIELDS = ("plugged_cpus", "dimms", "ejected_cpus", "ejected_dimms", "dimm_base")
"""The fields of :class:`Hardware` that last only until the guest's next start."""

_Imposed = Annotated[
    int | None, Since(FIRST_SPEC_VERSION), Field(exclude_if=lambda value: value is None)
]
"""While a limit is a project member's own: the administrator's above it, or 0. Otherwise None."""


def new_vm_id() -> VmId:
    return VmId(new_id())


def next_generation(current: int) -> int:
    """Return a VM's next generation, at least the time in ms because older nodes drop it."""
    return max(current + 1, int(clock.wall() * 1000))


class BackupChain(Stored):
    """The files that hold one disk of a backup."""

    target: str
    backup: str
    files: dict[str, str]
    """The id of restic's snapshot by file name. Sorted by name, each overlays the one before."""


class SourceExport(Stored):
    """One disk of a VM at a source, which QEMU sees as a read-only raw NBD export."""

    label: str  # as the source calls the disk
    locator: str  # for the source's driver
    size_bytes: int
    """The disk is served only while it has this size."""
    data_bytes: int | None = None
    """The source's estimate of the data to copy, if it has one."""
    position_bytes: int = 0
    """Up to here the disk's file has all data, durably."""
    copied_bytes: int = 0  # the data before that position


class GuestWrites(Stored):
    """What a guest has written since its first start here, as last sampled."""

    since: float  # seconds since the epoch
    process: str  # the QEMU that counts :attr:`process_bytes`
    process_bytes: int = 0
    earlier_bytes: int = 0

    @property
    def total_bytes(self) -> int:
        return self.earlier_bytes + self.process_bytes


_TRIAL_NICS = "a trial with NICs"


class VmImport(Stored):
    """The VM at a source that has the blocks which this VM's disks still lack."""

    source: str  # its name
    vm_id: str  # at the source, as is the name
    vm_name: str
    holder: str = ""
    """The holder of the guard at the source; empty without a guard."""
    mark: dict[str, str] | None = None
    """The driver's facts about the stopped VM. Nothing is served before they are recorded."""
    limit_bytes_per_second: int = 0
    """Of the copy, not of the guest's own reads; 0 for no limit."""
    trial: bool = False
    """Whether the disks are only served, and never copied."""
    halted: str = ""
    """Why the source's disks can no longer be trusted. The VM then neither runs nor starts."""
    writes: GuestWrites | None = None
    """None until the guest has run here."""
    report: Annotated[
        TrialReport | None, Since(TRIAL_NICS_SPEC_VERSION, _TRIAL_NICS), OMITTED_IF_EMPTY
    ] = None


_IMPORT = "an import from a source"
_NEWER_CPU = "the paravirtual CPU"


def _is_from_backup(disk: "Disk") -> bool:
    return isinstance(disk.restoring, BackupChain)


class Disk(Stored):
    """One disk of a VM."""

    id: str = Field(default_factory=new_id)
    name: str
    """Unique in the VM: root, data, iso, …; also its serial number, unless it has :attr:`serial`."""
    pool: str = "local"
    file: str
    """Relative to the pool: the active overlay ``machines/ID/root.qcow2``, or ``images/FILE``."""
    format: Literal["qcow2", "raw"] = "qcow2"
    size_bytes: int
    kind: Literal["disk", "cdrom", "seed"] = "disk"
    image: str | None = None
    """The id of the base image, or of the ISO in a CD-ROM drive."""
    slot: int
    """PCI slot, 10 to 28, for as long as the disk exists; of a cdrom the IDE unit."""
    ejected: Annotated[bool, Since(2, "an empty CD-ROM drive")] = False
    """Whether it is a cdrom without an ISO, and so without a file."""
    additional: Annotated[bool, Since(4, "several CD-ROM drives")] = False
    """Whether it is a cdrom after the first, with which an older node could not start the VM."""
    bus: Annotated[DiskBus, Since(4, "a SATA or SCSI disk")] = "virtio"
    limit_iops: Annotated[int, Since(4, "a disk limit")] = 0
    """Reads and writes together, as is the bandwidth; 0 for no limit."""
    limit_bytes_per_second: Annotated[int, Since(4, "a disk limit")] = 0
    imposed_iops: _Imposed = None
    imposed_bytes_per_second: _Imposed = None
    restoring: Annotated[
        BackupChain | SourceExport | None,
        Since(5, "a live restore", when=_is_from_backup),
        Since(8, _IMPORT, when=lambda disk: not _is_from_backup(disk)),
    ] = None
    """What has the blocks that :attr:`file` still lacks: a backup, or a disk at a source."""
    build: Annotated[str, Since(REBUILD_SPEC_VERSION, "a rebuilt root disk"), OMITTED_IF_EMPTY] = ""
    """What a rebuild has added to the cloud-init instance id. It belongs to the disk, so that an
    earlier root disk that returns is not provisioned again."""
    config_drive: Annotated[
        bool, Since(WINDOWS_SPEC_VERSION, "a ConfigDrive"), OMITTED_IF_EMPTY
    ] = False
    """Whether it is a seed for Cloudbase-Init on a CD-ROM, and not for NoCloud on a virtio disk."""
    serial: Annotated[
        str, Since(GUEST_VIEW_SPEC_VERSION, "a disk's own serial number"), OMITTED_IF_EMPTY
    ] = ""
    """The serial number that it had under another hypervisor."""

    def has_limits(self) -> bool:
        return bool(self.limit_iops or self.limit_bytes_per_second)


class Publish(Stored):
    """A host port that is forwarded to a guest port."""

    protocol: Literal["tcp", "udp"] = "tcp"
    host_address: str = "127.0.0.1"
    host_port: int
    guest_port: int


class StaticAddressing(Stored):
    """What cloud-init configures on a NIC whose network has no DHCP server of NovaCron."""

    addresses: tuple[str, ...]  # with their prefix lengths
    gateways: tuple[str, ...] = ()
    dns: tuple[str, ...] = ()


class Nic(Stored):
    """One NIC of a VM."""

    id: str = Field(default_factory=new_id)
    kind: Literal["user", "bridge", "lan", "private"] = "user"
    """The network driver. lan and private are the kinds of :attr:`network`."""
    bridge: str | None = None
    mac: str
    publish: tuple[Publish, ...] = ()
    slot: Annotated[
        int, Since(GUEST_VIEW_SPEC_VERSION, "more than four NICs", when=lambda nic: nic.slot > 6)
    ] = 3
    """One of NIC_SLOTS. :attr:`Hardware.pci_layout` may put the NIC elsewhere."""
    host_loopback: Annotated[bool, Since(FIRST_SPEC_VERSION)] = True
    """Whether a guest on the user network reaches the host's loopback, as all once did."""
    network: Annotated[
        str | None,
        Since(3, "a guest network"),
        Since(PROJECTS_SPEC_VERSION, "a project", when=lambda nic: SEPARATOR in nic.network),
    ] = None
    """The network's full name, which never changes."""
    ipv4: Annotated[str | None, Since(3, "a guest network")] = None
    """The addresses that are reserved for the NIC."""
    ipv6: Annotated[str | None, Since(3, "a guest network")] = None
    static: Annotated[StaticAddressing | None, Since(3, "a guest network")] = None
    mtu: Annotated[int | None, Since(3, "a guest network")] = None
    """The guest sees the MTU and the queues, so they are the same on every host."""
    queues: Annotated[int, Since(3, "a NIC with several queues")] = 1
    anti_spoofing: Annotated[bool, Since(3, "a guest network")] = True
    limit_bits_per_second: Annotated[int, Since(3, "a NIC rate limit")] = 0
    """In each direction; 0 for no limit."""
    imposed_bits_per_second: _Imposed = None
    model: Annotated[NicModel, Since(4, "an e1000e NIC")] = "virtio"
    trunk: Annotated[tuple[tuple[int, int], ...], Since(6, "a VLAN trunk")] = ()
    """The first and last id of each range of VLANs whose tagged frames pass."""
    receive_ring: Annotated[
        int, Since(SPEED_SPEC_VERSION, "a --nic-ring above 256"), OMITTED_IF_EMPTY
    ] = 0
    """The entries of each receive queue, which the guest sees; 0 for QEMU's 256. Only virtio has it."""
    isolated: Annotated[bool, Since(TRIAL_NICS_SPEC_VERSION, _TRIAL_NICS), OMITTED_IF_EMPTY] = False
    """Whether it reaches nothing. Its kind is user, as it has neither a tap nor a reservation."""

    def number(self) -> int:
        """Return the number in the names net0 and eth0, which stays when another NIC is removed."""
        return NIC_SLOTS.index(self.slot) if self.slot in NIC_SLOTS else self.slot - 3


class FirewallRule(Stored):
    """A firewall rule. At most one of the three peer fields is set; none means any peer."""

    action: Literal["allow", "deny"] = "allow"
    direction: Literal["in", "out"] = "in"
    protocol: Literal["tcp", "udp", "icmp", "any"] = "any"
    ports: tuple[int, int] | None = None
    """The first and last destination port; None for all."""
    peer_cidr: str | None = None
    peer_network: str | None = None
    peer_vm: VmId | None = None
    """A VM's id, so that the rule follows a rename and never admits a later VM of that name."""
    peer_vm_name: str = ""  # for display, if that VM no longer exists
    governs: Annotated[bool, Since(FIRST_SPEC_VERSION)] = False
    """Whether a published port among :attr:`ports` is no longer open to everyone. Rules that earlier
    releases stored do not have that effect."""

    def covers_port(self, port: Publish) -> bool:
        """Return whether the rule's traffic includes the guest's side of a published *port*."""
        first, last = self.ports or (1, 65535)
        return self.protocol in ("any", port.protocol) and first <= port.guest_port <= last


class Firewall(Stored):
    """The filter on a VM's NICs in lan and private networks. The first matching rule decides."""

    inbound: Literal["allow", "deny"] = "allow"
    outbound: Literal["allow", "deny"] = "allow"
    rules: tuple[FirewallRule, ...] = ()
    closed_ports: Annotated[tuple[str, ...], Since(FIRST_SPEC_VERSION)] = ()
    """The guest's ports, such as tcp:80, whose rule for a published port has been removed."""

    def keeps_open(self, port: Publish) -> bool:
        """Return whether a published *port* is exempt from the inbound policy."""
        is_governed = any(rule.governs and rule.covers_port(port) for rule in self.rules)
        return not is_governed and f"{port.protocol}:{port.guest_port}" not in self.closed_ports


def _limits_published_port(vm: "VmSpec") -> bool:
    """Return whether an older release, which opens every published port, would admit more."""
    firewall = vm.firewall
    if firewall is None or firewall.inbound == "allow":
        return False
    for_anyone = [
        rule
        for rule in firewall.rules
        if rule.direction == "in" and not (rule.peer_cidr or rule.peer_network or rule.peer_vm)
    ]
    return any(
        not firewall.keeps_open(port) and not any(rule.covers_port(port) for rule in for_anyone)
        for nic in vm.nics
        if nic.network
        for port in nic.publish
    )


class Hardware(Stored, HardwareSettings):
    """The hardware that a guest sees. Saved memory fits only the same hardware."""

    machine_type: str = ""
    """Such as pc-i440fx-7.2. Changes only when the guest boots on a QEMU that lacks it."""
    cpu_flags: Annotated[str, Since(SPEED_SPEC_VERSION, _NEWER_CPU), OMITTED_IF_EMPTY] = ""
    """What the default CPU has beyond :attr:`cpu_model`, with commas between. A guest that has booted
    on a lesser host runs with fewer of both. See ``qemu/cpu_flags.py``."""
    paravirtual: Annotated[bool, Since(SPEED_SPEC_VERSION, _NEWER_CPU), OMITTED_IF_EMPTY] = False
    """Whether the guest has all of KVM's paravirtual features and of Hyper-V's, and no HPET."""
    kernel: str | None = None
    """Ids of images of the kind ``boot``."""
    initrd: str | None = None
    disks: tuple[Disk, ...] = ()
    nics: tuple[Nic, ...] = ()
    pci_layout: Annotated[
        PciLayout | None, Since(GUEST_VIEW_SPEC_VERSION, "a kept PCI address"), OMITTED_IF_EMPTY
    ] = None
    """The places that the NICs had under another hypervisor."""
    portable_nics: Annotated[bool, Since(FIRST_SPEC_VERSION)] = False
    """Whether the NICs offer no feature that depends on the host, as in every guest that this
    release boots. A guest that an earlier one booted may use some, and resumes only with them."""
    address_bits: Annotated[int, Since(8, "about 1 TiB of memory or more"), OMITTED_IF_EMPTY] = 0
    """The physical address width that a very large guest booted with; 0 if every release derives
    the same from its memory. See ``qemu/address_space.py``."""
    plugged_cpus: Annotated[int, Since(GROWTH_SPEC_VERSION, "--max-cpus"), OMITTED_IF_EMPTY] = 0
    """How many of :attr:`cpus` were hot-plugged since QEMU booted the guest."""
    dimms: Annotated[
        tuple[int, ...], Since(GROWTH_SPEC_VERSION, "--max-memory"), OMITTED_IF_EMPTY
    ] = ()
    """The sizes in bytes, by slot, of the parts of :attr:`memory_bytes` that were hot-plugged."""
    ejected_cpus: Annotated[
        tuple[int, ...],
        Since(EJECTION_SPEC_VERSION, "an ejected vCPU", when=lambda one: one.missing_cpus),
        OMITTED_IF_EMPTY,
    ] = ()
    """The numbers of the vCPUs that the guest has ejected. They still count in :attr:`cpus`, so that
    it gains no quota or capacity, unless :meth:`trimmed` has cut them off."""
    ejected_dimms: Annotated[
        tuple[int, ...],
        Since(EJECTION_SPEC_VERSION, "an ejected DIMM", when=lambda one: one.missing_dimms),
        OMITTED_IF_EMPTY,
    ] = ()
    """Likewise, the slots of the DIMMs."""
    dimm_base: Annotated[int, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = 0
    """The guest-physical address of slot 0, from which the DIMMs behind an ejected one get theirs."""

    @property
    def missing_cpus(self) -> list[int]:
        """The numbers of the vCPUs that count in :attr:`cpus`, and that QEMU lacks."""
        return [index for index in self.ejected_cpus if index < self.cpus]

    @property
    def missing_dimms(self) -> list[int]:
        """The slots of :attr:`dimms` that are empty in QEMU."""
        return [slot for slot in self.ejected_dimms if slot < len(self.dimms)]

    @property
    def present_cpus(self) -> int:
        return self.cpus - len(self.missing_cpus)

    @property
    def present_memory_bytes(self) -> int:
        return self.memory_bytes - sum(self.dimms[slot] for slot in self.missing_dimms)

    @property
    def boot_cpus(self) -> int:
        return self.cpus - self.plugged_cpus

    @property
    def boot_memory_bytes(self) -> int:
        return self.memory_bytes - sum(self.dimms)

    @property
    def has_memory_slots(self) -> bool:
        """Whether the guest has slots for DIMMs. That stays so when it has reached its maximum."""
        return self.max_memory_bytes > self.boot_memory_bytes

    @property
    def has_plugged(self) -> bool:
        return bool(self.plugged_cpus or self.dimms)

    @property
    def has_ejected(self) -> bool:
        return bool(self.ejected_cpus or self.ejected_dimms)

    def with_plugged(self, cpus: int = 0, memory_bytes: int = 0) -> Self:
        """Return the hardware with that many more hot-plugged vCPUs, and a DIMM of that size."""
        changes = {
            "cpus": self.cpus + cpus,
            "plugged_cpus": self.plugged_cpus + cpus,
            "memory_bytes": self.memory_bytes + memory_bytes,
            "dimms": (*self.dimms, memory_bytes) if memory_bytes else self.dimms,
            # They take the places of those that were cut off.
            "ejected_cpus": tuple(self.missing_cpus) if cpus else self.ejected_cpus,
            "ejected_dimms": tuple(self.missing_dimms) if memory_bytes else self.ejected_dimms,
        }
        return self.model_copy(update=changes)

    def trimmed(self) -> Self:
        """Return the hardware as if the last hot-plugged parts, if ejected, had never been added.

        Releases before spec version 11 can resume a guest on that, unless a gap remains.
        """
        cpus, slots = self.cpus, len(self.dimms)
        while cpus > self.boot_cpus and cpus - 1 in self.ejected_cpus:
            cpus -= 1
        while slots and slots - 1 in self.ejected_dimms:
            slots -= 1
        changes = {
            "cpus": cpus,
            "plugged_cpus": cpus - self.boot_cpus,
            "memory_bytes": self.memory_bytes - sum(self.dimms[slots:]),
            "dimms": self.dimms[:slots],
        }
        return self.model_copy(update=changes)

    def without_plugged(self) -> Self:
        """Return hardware of the same size for a boot, which has all vCPUs and memory built in."""
        if not (self.has_plugged or self.has_ejected):
            return self
        fields = Hardware.model_fields
        return self.model_copy(update={name: fields[name].default for name in LAYOUT_FIELDS})

    def with_layout_of(self, other: "Hardware") -> Self:
        """Return the hardware with what was hot-plugged into *other*, and ejected from it."""
        return self.model_copy(update={name: getattr(other, name) for name in LAYOUT_FIELDS})

    def root_disk(self) -> Disk | None:
        return next((one for one in self.disks if (one.kind, one.name) == ("disk", "root")), None)

    def published_ports(self) -> list[Publish]:
        """Return the ports that QEMU forwards from this host, which are those of user NICs."""
        return [port for nic in self.nics if nic.kind == "user" for port in nic.publish]


DisplacedBy = Literal["restore", "rollback", "disk-remove", "fail-over", "orphan"]


class Displaced(Stored):
    """Marks a snapshot record as an entry of the trash."""

    reason: DisplacedBy
    scope: Literal["state", "disk"] = "state"
    """state: all disks of the VM. disk: one removed disk; or see ``holds_only_firmware``."""
    expires_at: float
    """Seconds since the epoch, by the clock of the node that displaced it."""


class Provisioning(Stored):
    """The image and the cloud-init data that a root disk was set up with."""

    image: str | None
    ssh_keys: tuple[str, ...]
    user_data: str
    has_seed: bool
    config_drive: Annotated[
        bool, Since(WINDOWS_SPEC_VERSION, "a ConfigDrive"), OMITTED_IF_EMPTY
    ] = False


class SeedPassword(Stored):
    """The password that a Windows guest finds in its seed during its first boot."""

    sealed: str
    ran_seconds: int = 0
    """How long the guest has run with it, as last saved."""


class Snapshot(Stored):
    """A VM's state at one point in time: its disks' backing files, and optionally its memory."""

    id: str = Field(default_factory=new_id)
    name: str
    created_at: float = Field(default_factory=clock.wall)
    parent: str | None = None
    """The id of the snapshot that backed the disks when this one was taken."""
    disks: dict[str, str]
    """Disk id to the file that held its content, relative to its pool's directory."""
    memory: str | None = None
    """File of the saved memory, relative to the pool's directory; None: it was not running."""
    memory_bytes: int = 0  # the size of that file
    padded_ram: Annotated[bool, Since(FIRST_SPEC_VERSION)] = False
    """Whether the saved memory is padded; see ``qemu/ram_padding.py``."""
    paused_seconds: float = 0.0
    hardware: Hardware | None = None
    """The VM's hardware at the time; None means the current hardware."""
    state_files: Annotated[dict[str, str], Since(FIRST_SPEC_VERSION)] = {}  # noqa: RUF012
    """The name of each state file, such as the UEFI variables, to its copy in the VM's pool."""
    temporary: Annotated[bool, Since(FIRST_SPEC_VERSION)] = False
    """Whether it exists only during an export, a backup or a round. Nothing merges into it."""
    displaced: Annotated[Displaced | None, Since(FIRST_SPEC_VERSION)] = None
    """An older node keeps an entry of the trash as an ordinary snapshot."""
    thick_bytes: Annotated[int, Since(8, "a snapshot of full size"), OMITTED_IF_EMPTY] = 0
    """The size of its disks in pools without thin overlays, which counts against a quota."""
    provisioning: Annotated[Provisioning | None, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = None
    """Only in the trash entry of a root disk. An older node keeps that as a removed disk."""

    def holds_only_firmware(self) -> bool:
        """Return whether this is the trash entry of a change of firmware.

        No field says so, because older nodes must keep it as it is and never restore it as a state.
        """
        marker = self.displaced
        return marker is not None and (marker.reason, marker.scope) == ("restore", "disk")

    def saved_files(self) -> list[str]:
        """Return the snapshot's memory and state files, in the VM's pool."""
        return [*filter(None, [self.memory]), *self.state_files.values()]


class Move(Stored):
    """A migration of a VM between two nodes, as each of them records it."""

    id: str
    """The same on both nodes."""
    node: str  # the id of the other node
    node_name: str
    state: Literal["arriving", "arrived", "leaving"]
    """leaving: the destination may already run the VM, so it must not start here."""
    shared: tuple[str, ...] = ()
    """Pools that both nodes mount, where its files stay."""
    drained: bool = False
    """Whether a drain caused the migration, so that the VM may migrate back."""
    padded_ram: Annotated[bool, Since(FIRST_SPEC_VERSION)] = False
    """Whether the arriving memory is padded; see ``qemu/ram_padding.py``."""
    site: Annotated[str, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = ""
    """The id of the pairing, if the other node is at another site."""
    competes: Annotated[bool, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = False
    """On the destination: whether another node may take the VM over until it has arrived."""

    @property
    def is_arriving(self) -> bool:
        """Whether this is the destination's record, before the hand-over."""
        return self.state == "arriving"

    @property
    def has_arrived(self) -> bool:
        """Whether this is the destination's record, after the hand-over."""
        return self.state == "arrived"

    @property
    def is_leaving(self) -> bool:
        """Whether this is the source's record, which it writes for the hand-over."""
        return self.state == "leaving"


class WriteFence(Stored):
    """What ends a former host's writes in the shared directories of a VM."""

    locks: tuple[str, ...] = ()
    """The pools in which they have ended once the locks of the VM's files are free."""
    reset_seconds: float = 0.0
    """In all of them, that host's watchdog has reset it this long after its lease."""
    copies: tuple[str, ...] = ()
    """The pools without either, in which the VM's files are replaced by copies."""
    copied_from: tuple[str, ...] = ()
    """The ids of the nodes whose writes those copies shut out."""


class Taken(Stored):
    """A fail-over: the lost node that the VM was taken over from."""

    node: str  # the lost node's id
    node_name: str
    at: float  # seconds since the epoch
    replica_at: float | None = None
    """The time of the replica that the VM was started from, if any."""
    locks: Annotated[bool, Since(FIRST_SPEC_VERSION)] = False
    """Whether QEMU locks its volumes again, since the lost node's QEMU has released them."""
    why: Annotated[str, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = ""
    """What that node's host had lost, if the node itself was up and gave the VM away."""
    late_writes: Annotated[bool, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = False
    """Whether writes that are queued on that host could still reach the VM's volumes."""
    awaited: Annotated[WriteFence | None, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = None
    """What ends them. A release that drops this copies the volumes instead, which is safe too."""


class VmSpec(Hardware, PolicySettings):
    """The desired configuration of a VM. Plain settings are in :mod:`novacron.vm.settings`."""

    spec_version: int = FIRST_SPEC_VERSION
    """In JSON, the lowest version that holds this spec. In memory, ask ``required_version``."""
    name: Annotated[
        str, Since(PROJECTS_SPEC_VERSION, "a project", when=lambda vm: SEPARATOR in vm.name)
    ]
    """The full name, which says the project: :mod:`novacron.parsing.project_names`."""
    pool: str = "local"
    """The pool that holds the VM's directory."""
    image: str | None = None
    """The name of the image that the VM was created from; for display only."""
    ssh_keys: tuple[str, ...] = ()
    user_data: str = ""
    instance_id: Annotated[str | None, Since(2, "the cloud-init instance id of an imported VM")] = (
        None
    )
    """The cloud-init instance id; a change provisions the guest again. None means the VM's id."""
    related_ids: Annotated[dict[str, VmId], Since(FIRST_SPEC_VERSION)] = {}  # noqa: RUF012
    """The ids of the VMs that ``after``, ``near`` and ``away_from`` name, by name."""
    removed_limits: Annotated[dict[str, int], Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = {}  # noqa: RUF012
    """By field, the tightest limit that an administrator had set on a device that is gone."""
    firewall: Annotated[
        Firewall | None,
        Since(3, "a firewall"),
        Since(6, "a firewall that limits a published port", when=_limits_published_port),
    ] = None

    @field_validator("spec_version")
    @classmethod
    def _keep_only_newer(cls, stated: int) -> int:
        """Retain only a newer release's version; any other would make equal specs differ."""
        return stated if stated > SPEC_VERSION else FIRST_SPEC_VERSION

    @field_serializer("spec_version")
    def _state_version(self, stored: int) -> int:
        """Serialise ``spec_version`` as the lowest version that can hold this spec."""
        return required_version(self)


class Vm(VmSpec):
    """A VM's spec and its stored status. The run state comes from its QEMU."""

    id: VmId = Field(default_factory=new_vm_id)
    created_at: float = Field(default_factory=clock.wall)
    snapshots: tuple[Snapshot, ...] = ()
    current: str | None = None
    """The id of the snapshot that backs the disks."""

    wanted: Literal["running", "stopped"] = "stopped"
    """The state that the operator asked for last."""
    restart_needed: bool = False
    """Whether the running VM has changes that need a restart."""
    taken: Taken | None = None
    """The fail-over that brought the VM here, or whose locks it still lacked when it migrated."""
    earlier_takeover: Annotated[Taken | None, Since(FIRST_SPEC_VERSION)] = None
    """The last fail-over before a migration. Only shown: :attr:`taken` decides about locks and ownership."""
    move: Move | None = None
    """The latest migration, while it is relevant."""
    generation: Annotated[int, Since(FIRST_SPEC_VERSION)] = 0
    """Set by :func:`next_generation` whenever the VM changes nodes."""
    ancestors: Annotated[dict[str, float], Since(FIRST_SPEC_VERSION)] = {}  # noqa: RUF012
    """The ids of the VMs that it was restored or imported from, each with the time up to which
    that VM's backups are also its own. An ancestor may live on, as production does in a drill."""
    copied_from: Annotated[str, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = ""
    """The id of the last ancestor that still existed when a VM was restored from it."""
    inherits_rules: Annotated[bool, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = False
    """Whether the firewall rules that name a deleted ancestor may pass to it. Releases up to
    290191266 promised that none would, and recorded no :attr:`copied_from`."""
    former_after: Annotated[dict[VmId, str], Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = {}  # noqa: RUF012
    """The names by id of the deleted VMs that were in ``after``, and return there if they come back."""
    managed_by: Annotated[dict[str, str], Since(6, "a named apply file"), OMITTED_IF_EMPTY] = {}  # noqa: RUF012
    """By the id of the VM, a disk or a NIC: the name of the apply file that created it, and may
    prune it. No part of the spec, so that no clone or import has it."""
    former_names: Annotated[tuple[str, ...], Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = ()
    """The full names, in lower case, that it or the VM that it was restored from had at this site."""
    generation_id: Annotated[str, Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY] = ""
    """What the device of :attr:`vmgenid` tells the guest. No part of the spec or the hardware, so
    that no copy and no snapshot has it."""
    importing: Annotated[VmImport | None, Since(8, _IMPORT), OMITTED_IF_EMPTY] = None
    """The import that the disks depend on; it goes with the last disk's :attr:`Disk.restoring`."""
    leftovers: Annotated[
        tuple[tuple[str, str], ...], Since(FIRST_SPEC_VERSION), OMITTED_IF_EMPTY
    ] = ()
    """The pool and name of each file that a task is creating or deleting while another node may take
    the VM over. Whichever node has the VM afterwards deletes those that the VM does not use."""
    password: Annotated[
        SeedPassword | None, Since(WINDOWS_SPEC_VERSION, "a password"), OMITTED_IF_EMPTY
    ] = None
    """No part of the spec or the hardware, so that no clone, snapshot, export or backup has it."""

    @property
    def is_arriving(self) -> bool:
        """Whether the VM is migrating to this node, and still belongs to the source."""
        return self.move is not None and self.move.is_arriving

    @property
    def is_leaving(self) -> bool:
        """Whether this node has handed the VM over, so that the destination may already run it."""
        return self.move is not None and self.move.is_leaving

    @property
    def is_migrating(self) -> bool:
        """Whether the VM is arriving or leaving, so that the migration decides who owns it.

        It is false on the source while disks and memory are copied, before the hand-over.
        """
        return self.is_arriving or self.is_leaving

    @property
    def has_late_writes(self) -> bool:
        """Whether its volumes must be made safe from a former host before anything uses them."""
        return self.taken is not None and self.taken.late_writes

    def with_new_generation_id(self) -> Self:
        """Return the VM for a guest whose time goes back or forks.

        Save it in the same write as the disks of that time, so that no crash parts the two.
        """
        return self.model_copy(update={"generation_id": new_id() if self.vmgenid else ""})

    def provisioning(self) -> Provisioning:
        return Provisioning(
            image=self.image,
            ssh_keys=self.ssh_keys,
            user_data=self.user_data,
            has_seed=any(disk.kind == "seed" for disk in self.disks),
            config_drive=any(disk.config_drive for disk in self.disks),
        )

    def with_provisioning(self, provisioning: Provisioning) -> Self:
        """Return the VM with that image name and cloud-init data. Its disks stay as they are."""
        names = ("image", "ssh_keys", "user_data")
        return self.model_copy(update={name: getattr(provisioning, name) for name in names})

    def with_name(self, name: str) -> Self:
        """Return the VM after a rename. Another project's apply file may have the name of its own."""
        names = dict.fromkeys((*self.former_names, self.name.lower()))
        former = tuple(one for one in names if one != name.lower())[-MAX_FORMER_NAMES:]
        marks = self.managed_by if project_of(name) == project_of(self.name) else {}
        return self.model_copy(update={"name": name, "former_names": former, "managed_by": marks})

    def with_manager(self, name: str | None, *ids: str) -> Self:
        """Return the VM with *ids* marked as created by the apply file *name*, if one is given."""
        if not name:
            return self
        hardware: list[Hardware] = [self, *(one.hardware for one in self.snapshots if one.hardware)]
        known = {self.id, *(disk.id for one in hardware for disk in one.disks)}
        known |= {nic.id for one in hardware for nic in one.nics}
        kept = {id: file for id, file in self.managed_by.items() if id in known}
        return self.model_copy(update={"managed_by": kept | dict.fromkeys(ids, name)})

    def ancestors_of_copy(self, until: float) -> dict[str, float]:
        """Return the :attr:`ancestors` of a VM that is restored from this one."""
        known = sorted({**self.ancestors, self.id: until}.items(), key=lambda one: one[1])
        return dict(known[-MAX_ANCESTORS:])

    def current_generation(self) -> int:
        """Return the VM's generation; of two nodes, the one with the greater owned it last."""
        # Older releases have no generation, but record the time of a fail-over.
        return self.generation or (int(self.taken.at * 1000) if self.taken else 0)

    def last_takeover(self) -> Taken | None:
        """Return the VM's most recent fail-over, if any."""
        return self.taken or self.earlier_takeover

    def visible_snapshots(self) -> list[Snapshot]:
        """Return the VM's snapshots, excluding trash entries."""
        return [snapshot for snapshot in self.snapshots if snapshot.displaced is None]

    def has_lasting_snapshots(self) -> bool:
        """Return whether it has any but the one that a round, a backup or an export is reading."""
        return any(not snapshot.temporary for snapshot in self.visible_snapshots())

    def hardware(self) -> Hardware:
        """Return the hardware part of the VM's spec."""
        return Hardware.model_validate(
            {name: getattr(self, name) for name in Hardware.model_fields}
        )

    def with_hardware(self, hardware: Hardware) -> Self:
        """Return a copy of the VM with different *hardware*."""
        return self.model_copy(
            update={name: getattr(hardware, name) for name in Hardware.model_fields}
        )


class Image(Stored):
    """A file that VMs start from: a disk image, an ISO or a kernel."""

    id: str = Field(default_factory=new_id)
    name: str
    kind: Literal["disk", "iso", "boot"]
    pool: str = "local"
    file: str
    """Below the pool's directory of images."""
    format: Literal["qcow2", "raw"]
    sha256: str
    """The hash of the stored file, after any unpacking and conversion."""
    size_bytes: int
    """The size of the disk in the image."""
    file_bytes: int
    created_at: float = Field(default_factory=clock.wall)
    source: str = ""
    """File name or URL it came from, without credentials; or the VM."""
    defaults: Annotated[ImageDefaults | None, OMITTED_IF_EMPTY] = None
    """The hardware of the VM that it was created from. This and the next fields repeat the end of
    its file: see ``storage/images/trailer.py``."""
    pci_layout: Annotated[PciLayout | None, OMITTED_IF_EMPTY] = None
    variables_bytes: Annotated[int, OMITTED_IF_EMPTY] = 0
