"""The settings of a VM, each declared once.

A field here becomes part of the stored spec, of the requests that create and edit a VM and of its view (and
so of OpenAPI and gRPC), and an option of ``vm create`` and ``vm edit``. Give a new one ``Since``.

The command line imports this module, so it must not import pydantic.
"""

from collections.abc import Collection, Mapping
from typing import Annotated, Any, Final, Literal, get_args, get_type_hints

from novacron.config.pci_addresses import NAME_PATTERN as PCI_NAME_PATTERN
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.versions import (
    BALANCING_SPEC_VERSION,
    FIRST_SPEC_VERSION,
    GROWTH_SPEC_VERSION,
    IDENTITY_SPEC_VERSION,
    SPEED_SPEC_VERSION,
    WINDOWS_SPEC_VERSION,
    Since,
)

NAME_PATTERN: Final = r"^[A-Za-z0-9]([A-Za-z0-9.-]{0,61}[A-Za-z0-9])?$"
"""A host name's label, and dots: the guest is given it as its host name."""
FULL_NAME_PATTERN: Final = (
    rf"^([A-Za-z0-9]([A-Za-z0-9-]{{0,30}}[A-Za-z0-9])?_)?{NAME_PATTERN.removeprefix('^')}"
)
"""The name of a VM, network or image, which may begin with its project: ``shop_web``."""
REFERENCE_LIMITS: Final[Mapping[str, Any]] = {
    "min_length": 1,
    "max_length": 128,
    "pattern": r"^[A-Za-z0-9._-]+$",
}
"""For a name, an id, or the first four or more characters of an id."""
MAX_REPLICATION_INTERVAL_SECONDS: Final = 7 * 86400
MAX_CPU_MODEL_CHARACTERS: Final = 200
TAG_PATTERN: Final = r"^[a-z0-9][a-z0-9._-]{0,62}$"
UUID_PATTERN: Final = r"[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}"
ABSENT_UUIDS: Final = (
    "00000000-0000-0000-0000-000000000000",
    "ffffffff-ffff-ffff-ffff-ffffffffffff",
)
"""With these, SMBIOS says that there is no UUID."""
MAX_CPUS: Final = 255  # More would need x2APIC and an IOMMU.
MAX_PCI_DEVICES: Final = 8
MAX_NIC_QUEUES: Final = 255  # one for each vCPU; a tap can have 256
DEFAULT_CPU_SHARES: Final = 100
MAX_CPU_SHARES: Final = 10000  # Both are those of the kernel's cpu.weight.
QEMU_NIC_RING: Final = 256  # its default
NIC_RINGS: Final = (QEMU_NIC_RING, 512, 1024)
MANAGED_BY_VERSION: Final = 6  # the spec version of ``Vm.managed_by``
ROUND_FREEZE_SETTINGS: Final = ("freeze_replicas", "freeze_sites")  # off for a new Windows VM
FREEZE_SETTINGS: Final = ("freeze_backups", *ROUND_FREEZE_SETTINGS)

DiskBus = Literal["virtio", "sata", "scsi"]
DiskCache = Literal["auto", "direct", "cached"]
NicModel = Literal["virtio", "e1000e"]
Group = Literal["hardware", "placement", "policy"]


class Option(Record):
    """A setting on the command line. Its type decides how it is parsed; a bool also gets ``--no-…``."""

    flag: str
    help: str
    group: Group = "policy"
    metavar: str | None = None


class Setting:
    """What the interfaces need to know of a setting, beside its type and default.

    Args:
      description: For the API. *in_edit* and *in_view* replace it there.
      item_limits: Like *limits*, for each item of a list.
      initial: The default of a new VM, where the stored field has none.
      restart_for: Values that a running VM takes only when it restarts. Hardware always waits for that.
      in_every_release: Whether the views of all releases have it; clients may rely on no other.
      limits: What requests and archives may give, as pydantic's ``Field`` takes it. Stored values are not checked.
    """

    def __init__(
        self,
        description: str,
        option: Option | None = None,
        *,
        in_edit: str = "",
        in_view: str = "",
        item_limits: Mapping[str, Any] | None = None,
        initial: object = None,
        editable: bool = True,
        listed: bool = True,
        restart_for: Collection[object] = (),
        in_every_release: bool = False,
        **limits: Any,
    ) -> None:
        self.description = description
        self.option = option
        self.in_edit = in_edit or description
        self.in_view = in_view or description
        self.item_limits = item_limits
        self.initial = initial
        self.editable = editable
        self.listed = listed
        """Whether a list of VMs shows it, and not only the view of one."""
        self.restart_for = restart_for
        self.in_every_release = in_every_release
        self.limits = limits


class HardwareSettings:
    """Settings that apply when QEMU starts. Snapshots save and restore them."""

    cpus: Annotated[
        int,
        Setting(
            "Number of vCPUs.",
            Option("--cpus", "number of vCPUs (default for a new VM: 1)", "hardware", "N"),
            in_every_release=True,
            ge=1,
            le=MAX_CPUS,
        ),
    ] = 1
    cpu_model: Annotated[
        str,
        Setting(
            "CPU model: auto (the best that all nodes have), x86-64-v2, x86-64-v3, x86-64-v4, host or "
            "another QEMU model, in any letter case. Flags may follow, as in Haswell,+pcid.",
            Option(
                "--cpu-model",
                "auto (the best that all nodes have; default for a new VM), x86-64-v2, x86-64-v3, "
                "x86-64-v4, host or another QEMU model; flags may follow: Haswell,+pcid",
                "hardware",
                "MODEL",
            ),
            in_view="QEMU's CPU model, with its flags.",
            listed=False,
            pattern=rf"^[A-Za-z0-9._,+=-]{{1,{MAX_CPU_MODEL_CHARACTERS}}}$",
        ),
    ] = ""
    memory_bytes: Annotated[
        int,
        Setting(
            "Memory, in bytes.",
            Option(
                "--memory",
                "RAM size, such as 2G or 512M (default for a new VM: 1G)",
                "hardware",
                "SIZE",
            ),
            initial=1024 * MIB,
            in_every_release=True,
            ge=32 * MIB,
            lt=2**48,
        ),
    ]
    firmware: Annotated[
        Literal["bios", "uefi"],
        Setting("Boot firmware.", editable=False, listed=False, in_every_release=True),
    ] = "bios"
    append: Annotated[
        str,
        Setting(
            "Kernel command line.",
            Option("--append", "kernel command line", "hardware", "TEXT"),
            listed=False,
            in_every_release=True,
            max_length=2000,
        ),
    ] = ""
    pci_devices: Annotated[
        tuple[str, ...],
        Since(4, "PCI passthrough"),
        Setting(
            "Host PCI devices to pass through, by their names in vm.pci_devices. Repeat a name for "
            "several devices.",
            Option(
                "--pci",
                "host PCI device to pass through, by its name in vm.pci_devices; repeatable; none removes all",
                "hardware",
                "NAME",
            ),
            item_limits={"pattern": PCI_NAME_PATTERN},
            max_length=MAX_PCI_DEVICES,
        ),
    ] = ()
    display: Annotated[
        Literal["none", "vnc"],
        Setting(
            "Graphical display of the VM.",
            Option(
                "--display", "graphical display (default for a new VM: vnc with --iso)", "hardware"
            ),
            listed=False,
            in_every_release=True,
        ),
    ] = "none"
    chipset: Annotated[
        Literal["i440fx", "q35"],
        Since(4, "the q35 chipset"),
        Setting(
            "Emulated chipset.",
            Option(
                "--chipset",
                "chipset (default: i440fx, unless another option needs q35)",
                "hardware",
            ),
            editable=False,
            listed=False,
        ),
    ] = "i440fx"
    os: Annotated[
        Literal["linux", "windows"],
        Since(4, "--os windows"),
        Setting(
            "Guest OS. windows changes the defaults of a new VM to what Windows 11 needs.",
            Option(
                "--os",
                "windows changes the defaults to q35, UEFI, Secure Boot, a TPM, SATA, e1000e, a display, 2 vCPUs, 4G of memory and a 64G disk",
                "hardware",
            ),
            editable=False,
            listed=False,
        ),
    ] = "linux"
    hyperv: Annotated[
        Literal["auto", "on", "off"],
        Since(4, "--hyperv"),
        Setting(
            "Hyper-V features, under KVM. auto: for Windows.",
            Option("--hyperv", "Hyper-V features, under KVM (auto: for Windows)", "hardware"),
            listed=False,
        ),
    ] = "auto"
    clock: Annotated[
        Literal["auto", "utc", "local"],
        Since(4, "--clock"),
        Setting(
            "Hardware clock: UTC, or the host's local time. auto: local for Windows.",
            Option(
                "--clock",
                "hardware clock; local is the host's time zone (auto: local for Windows)",
                "hardware",
            ),
            listed=False,
        ),
    ] = "auto"
    nic_queues: Annotated[
        int,
        Since(8, "--nic-queues"),
        Setting(
            "Queue pairs of each virtio NIC on a bridge or in a guest network, but no more than the "
            "VM has vCPUs. 0: one on a bridge, and up to 8 in a guest network.",
            Option(
                "--nic-queues",
                "queues of each virtio NIC, at most one per vCPU (0: one on a bridge, up to 8 in a "
                "guest network)",
                "hardware",
                "N",
            ),
            listed=False,
            ge=0,
            le=MAX_NIC_QUEUES,
        ),
    ] = 0
    nic_ring: Annotated[
        int,
        # Only requests need that version: each NIC has its ring in its own record.
        Since(SPEED_SPEC_VERSION, when=lambda vm: False),
        Setting(
            "Entries in the receive ring of each virtio NIC: 256, 512 or 1024. 0: a NIC keeps its "
            "ring, and a new one gets 1024 once all nodes and paired sites support it.",
            Option(
                "--nic-ring",
                "receive ring of each virtio NIC: 256, 512 or 1024 (0: a NIC keeps its ring, and a "
                "new one gets 1024)",
                "hardware",
                "N",
            ),
            listed=False,
            ge=0,
            le=NIC_RINGS[-1],
        ),
    ] = 0
    disk_cache: Annotated[
        DiskCache,
        Since(SPEED_SPEC_VERSION, "--disk-cache auto or direct"),
        Setting(
            "Whether disks bypass the host's page cache. auto: in the pools where that is faster. "
            "direct: in every pool. cached: only if fail-over or memory overcommit needs it.",
            Option(
                "--disk-cache",
                "direct: disks bypass the host's page cache; auto: where that is faster (default for "
                "a new VM: auto, once all nodes and paired sites support it)",
                "hardware",
            ),
            listed=False,
        ),
    ] = "cached"
    io_threads: Annotated[
        bool,
        Since(SPEED_SPEC_VERSION, "--io-threads"),
        Setting(
            "Whether each virtio disk in Ceph has a thread of its own, on QEMU 10 or later.",
            Option(
                "--io-threads",
                "give each virtio disk in Ceph a thread of its own; needs QEMU 10",
                "hardware",
            ),
            listed=False,
        ),
    ] = False
    boot_order: Annotated[
        tuple[str, ...],
        Since(4, "a boot order"),
        Setting(
            "Names of the disks, CD-ROM drives and NICs (net0) to boot from.",
            Option(
                "--boot-order",
                "devices to try before the root disk and the CD-ROMs: cdrom,data,net0, or none",
                "hardware",
                "DEVICES",
            ),
            listed=False,
            max_length=32,
        ),
    ] = ()
    secure_boot: Annotated[
        bool,
        Since(4, "Secure Boot"),
        Setting(
            "Whether UEFI boots only signed code.",
            Option("--secure-boot", "boot only signed code; implies q35 and UEFI", "hardware"),
            editable=False,
            listed=False,
        ),
    ] = False
    tpm: Annotated[
        bool,
        Since(4, "a TPM"),
        Setting(
            "Whether the VM has a TPM 2.0.",
            Option("--tpm", "add a TPM 2.0", "hardware"),
            editable=False,
            listed=False,
        ),
    ] = False
    vmgenid: Annotated[
        bool,
        Since(IDENTITY_SPEC_VERSION, "--vmgenid"),
        Setting(
            "Whether the VM has a generation ID, by which its guest notices a restore or a clone.",
            Option(
                "--vmgenid",
                "VM generation ID, by which the guest notices a restore or a clone (default for a "
                "new VM: on, once all nodes and paired sites support it)",
                "hardware",
            ),
            listed=False,
        ),
    ] = False
    uuid: Annotated[
        str,
        Since(IDENTITY_SPEC_VERSION, "--uuid"),
        Setting(
            "The UUID that the guest sees in SMBIOS. Empty: the VM's id.",
            Option(
                "--uuid",
                "UUID that the guest sees in SMBIOS; none: the VM's id (default for a new VM)",
                "hardware",
                "UUID",
            ),
            listed=False,
            pattern=rf"^({UUID_PATTERN})?$",
        ),
    ] = ""
    max_cpus: Annotated[
        int,
        Since(GROWTH_SPEC_VERSION, "--max-cpus"),
        Setting(
            "Number of vCPUs up to which the VM can grow while it runs. 0: it cannot.",
            Option(
                "--max-cpus",
                "vCPUs up to which the VM can grow without a restart, or none (default for a new VM)",
                "hardware",
                "N",
            ),
            ge=0,
            le=MAX_CPUS,
        ),
    ] = 0
    max_memory_bytes: Annotated[
        int,
        Since(GROWTH_SPEC_VERSION, "--max-memory"),
        Setting(
            "Memory up to which the VM can grow while it runs, in bytes. 0: it cannot.",
            Option(
                "--max-memory",
                "RAM size up to which the VM can grow without a restart, or none (default for a new VM)",
                "hardware",
                "SIZE",
            ),
            ge=0,
            lt=2**48,
        ),
    ] = 0


class PolicySettings:
    """How the nodes treat a VM. A change applies at once."""

    restart: Annotated[
        Literal["always", "on-failure", "no"],
        Setting(
            "When to restart the VM after it exits on its own.",
            Option(
                "--restart",
                "when to restart the VM after it exits on its own (default for a new VM: on-failure)",
            ),
            in_every_release=True,
        ),
    ] = "on-failure"
    autostart: Annotated[
        Literal["last", "always", "never"],
        Setting(
            "Whether the VM starts with the node. last: if it was running when the node went down.",
            Option(
                "--autostart",
                "whether the VM starts with the node; last: if it was running (default for a new VM: last)",
            ),
            in_edit="Whether the VM starts with the node.",
            in_every_release=True,
        ),
    ] = "last"
    after: Annotated[
        tuple[str, ...],
        Setting(
            "VMs that must be ready before this VM autostarts.",
            Option(
                "--after",
                "VM that must be ready before this VM autostarts; repeatable",
                metavar="VM",
            ),
            in_edit="All VMs that must be ready before this VM autostarts.",
            in_every_release=True,
            item_limits=REFERENCE_LIMITS,
            max_length=64,
        ),
    ] = ()
    ready: Annotated[
        str,
        Setting(
            "When the VM counts as ready: started, agent (the guest agent responds), or tcp:PORT "
            "(the port accepts connections).",
            Option(
                "--ready",
                "when the VM counts as ready: once started, or once its guest agent or a TCP port responds",
                metavar="started|agent|tcp:PORT",
            ),
            in_edit="When the VM counts as ready.",
            in_view="When the VM counts as ready: started, agent or tcp:PORT.",
            in_every_release=True,
            pattern=r"^(started|agent|tcp:[0-9]{1,5})$",
        ),
    ] = "started"
    near: Annotated[
        tuple[str, ...],
        Setting(
            "Affinity: place this VM on the same node as these VMs, or a nearby one.",
            Option(
                "--near",
                "affinity: place on the same node as this VM, or a nearby one; repeatable",
                "placement",
                "VM",
            ),
            in_edit="All VMs to place this VM near.",
            in_view="VMs to place this VM near.",
            item_limits={"pattern": FULL_NAME_PATTERN},
            max_length=64,
        ),
    ] = ()
    away_from: Annotated[
        tuple[str, ...],
        Setting(
            "Anti-affinity: VMs that must not share a node with this VM.",
            Option(
                "--away-from",
                "anti-affinity: do not place on the same node as this VM; repeatable",
                "placement",
                "VM",
            ),
            in_edit="All VMs that must not share a node with this VM.",
            item_limits={"pattern": FULL_NAME_PATTERN},
            max_length=64,
        ),
    ] = ()
    where: Annotated[
        dict[str, str],
        Setting(
            "Labels that the VM's node must have, see orchestration.labels.",
            Option(
                "--where",
                "label that the node must have, see orchestration.labels; repeatable, or none",
                "placement",
                "LABEL=VALUE",
            ),
            in_edit="All labels that the VM's node must have.",
            in_view="Labels that the VM's node must have.",
            max_length=64,
        ),
    ] = {}  # noqa: RUF012 - pydantic copies it for each record
    network_bps: Annotated[
        int,
        Setting(
            "Host network bandwidth to reserve for the VM, in bits per second.",
            Option(
                "--network-rate",
                "network bandwidth to reserve on the node: 800Mbit, 100M (bytes)",
                "placement",
                "RATE",
            ),
            in_view="Host network bandwidth reserved for the VM, in bits per second.",
            ge=0,
            lt=2**53,
        ),
    ] = 0
    balancing: Annotated[
        Literal["allow", "exempt"],
        # Only requests need that version: an older node runs the VM, and forgets the setting.
        Since(BALANCING_SPEC_VERSION, when=lambda vm: False),
        Setting(
            "Whether a rebalance and automatic balancing may migrate the VM. Drains and fail-over "
            "also move an exempt VM.",
            Option(
                "--balancing",
                "whether a rebalance and automatic balancing may migrate the VM (default for a new "
                "VM: allow)",
                "placement",
            ),
        ),
    ] = "allow"
    numa: Annotated[
        Literal["auto", "off"],
        Since(SPEED_SPEC_VERSION, "--numa off"),
        Setting(
            "auto: if the VM fits into one NUMA node of its host, it prefers that node for memory "
            "and vCPUs. Its memory follows a change at the next start or migration.",
            Option(
                "--numa",
                "auto: prefer one NUMA node of the host, if the VM fits into one (default for a new "
                "VM: auto)",
                "placement",
            ),
            listed=False,
        ),
    ] = "auto"
    cpu_shares: Annotated[
        int,
        Since(SPEED_SPEC_VERSION, "--cpu-shares"),
        Setting(
            "The VM's weight against other VMs when they compete for the CPUs of their host.",
            Option(
                "--cpu-shares",
                "weight against other VMs on a busy host, from 1 to 10000 (default for a new VM: 100)",
                "placement",
                "N",
            ),
            listed=False,
            ge=1,
            le=MAX_CPU_SHARES,
        ),
    ] = DEFAULT_CPU_SHARES
    on_node_loss: Annotated[
        Literal["restart", "wait"],
        Setting(
            "Fail-over policy if the VM's node is lost. restart: start it on another node; requires "
            "shared pools or replication.",
            Option(
                "--on-node-loss",
                "if the VM's node is lost: restart it on another node (requires shared pools or "
                "replication), or wait for the node (default for a new VM: wait)",
            ),
            in_edit="Fail-over policy if the VM's node is lost.",
            in_view="Fail-over policy if the VM's node is lost. restart: start it on another node.",
            # A QEMU that was started to outlive the launcher would do so unfenced.
            restart_for=("restart",),
        ),
    ] = "wait"
    replicate_seconds: Annotated[
        int,
        Setting(
            "Seconds between replications of the VM's disks to another node; 0: never.",
            Option(
                "--replicate",
                "replicate disk changes to another node at this interval: 30s, 5m, 1h; off: no "
                "replica (default for a new VM)",
                metavar="INTERVAL",
            ),
            in_edit="Seconds between replications of the VM's disks; 0: stop and remove the replica.",
            ge=0,
            le=MAX_REPLICATION_INTERVAL_SECONDS,
        ),
    ] = 0
    on_host_shutdown: Annotated[
        Literal["migrate", "stay"],
        Setting(
            "Whether the VM migrates to another node before its host shuts down or reboots.",
            Option(
                "--on-host-shutdown",
                "whether the VM migrates to another node before its host shuts down or reboots, and "
                "back afterwards (default for a new VM: stay)",
            ),
        ),
    ] = "stay"
    freeze_backups: Annotated[
        bool,
        Since(WINDOWS_SPEC_VERSION, "--no-freeze-backups"),
        Setting(
            "Whether the guest agent freezes the file systems for a backup, an export, a clone and "
            "a snapshot without memory.",
            Option(
                "--freeze-backups",
                "freeze the guest's file systems for backups, exports, clones and snapshots without "
                "memory (default for a new VM: on)",
            ),
            listed=False,
        ),
    ] = True
    freeze_replicas: Annotated[
        bool,
        Since(WINDOWS_SPEC_VERSION, "--no-freeze-replicas"),
        Setting(
            "Whether the guest agent freezes the file systems for each round of the replica, at "
            "intervals of a minute or more.",
            Option(
                "--freeze-replicas",
                "freeze them for each round of the replica, at intervals of a minute or more "
                "(default for a new VM: on, but off for Windows)",
            ),
            listed=False,
        ),
    ] = True
    freeze_sites: Annotated[
        bool,
        Since(WINDOWS_SPEC_VERSION, "--no-freeze-sites"),
        Setting(
            "Whether the guest agent freezes the file systems for each round to a paired site.",
            Option(
                "--freeze-sites",
                "freeze them for each round to a paired site (default for a new VM: on, but off for "
                "Windows)",
            ),
            listed=False,
        ),
    ] = True
    protect: Annotated[
        bool,
        Since(2, "--protect"),
        Setting(
            "Whether deleting the VM or removing one of its disks is refused, also with force.",
            Option("--protect", "refuse to delete the VM or remove its disks, also with --force"),
        ),
    ] = False
    tags: Annotated[
        tuple[str, ...],
        Since(4, "tags"),
        Setting(
            "Tags, in lower case, by which lists and backup schedules select VMs.",
            Option("--tag", "all tags of the VM: prod,web, or none; repeatable", metavar="TAG"),
            in_edit="All tags of the VM, in lower case.",
            item_limits={"pattern": TAG_PATTERN},
            max_length=32,
        ),
    ] = ()
    description: Annotated[
        str,
        Since(4, "a description"),
        Setting(
            "A note on the VM, as plain text.",
            Option("--description", "a note of up to 1000 characters", metavar="TEXT"),
            max_length=1000,
        ),
    ] = ""


class Declaration(Record):
    """One field of :class:`HardwareSettings` or :class:`PolicySettings`."""

    name: str
    type: Any
    default: Any  # for a new VM
    hardware: bool
    setting: Setting
    spec_version: int

    def needs_restart(self, value: object) -> bool:
        """Return whether setting *value* takes effect only when the VM restarts."""
        return self.hardware or value in self.setting.restart_for


def _collect_vm_settings() -> dict[str, Declaration]:
    """Return the declarations of all VM hardware and policy settings, by name."""
    found = {}
    for owner in (HardwareSettings, PolicySettings):
        for name, hint in get_type_hints(owner, include_extras=True).items():
            kind, *markers = get_args(hint)
            [setting] = [marker for marker in markers if isinstance(marker, Setting)]
            default = getattr(owner, name, setting.initial)
            since = [marker.version for marker in markers if isinstance(marker, Since)]
            version = max(since, default=FIRST_SPEC_VERSION)
            hardware = owner is HardwareSettings
            found[name] = Declaration(name, kind, default, hardware, setting, version)
    return found


SETTINGS: Final[Mapping[str, Declaration]] = _collect_vm_settings()


def version_of_settings(values: Mapping[str, Any]) -> int:
    """Return the lowest spec version that supports the settings in a request or view."""
    used = [
        one for name, one in SETTINGS.items() if values.get(name) not in (None, [], one.default)
    ]
    least = MANAGED_BY_VERSION if values.get("managed_by") else FIRST_SPEC_VERSION
    return max([least, *(one.spec_version for one in used)])
