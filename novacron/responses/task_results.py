"""The results of tasks: ``task["result"]`` once the task is done, and the same in ``typed_result``.

They are part of OpenAPI and the proto file. A key that older nodes omit is ``NotRequired`` here too.
"""

from typing import Annotated, Literal, NotRequired, Required, TypedDict

from novacron.responses.backups import VmBackup
from novacron.responses.cluster_shutdown import NodeLeftOut
from novacron.responses.placement import RebalancePlan
from novacron.responses.plans import Plan
from novacron.responses.sources import ImportCancellation, SourceImportResult
from novacron.responses.trash import TrashKind, TrashReason
from novacron.responses.vms import GrowthResult, NicView, PlannedHandover, VmSummary


class TrashSummary(TypedDict):
    """A trash entry that a task has made."""

    id: str
    kind: TrashKind
    reason: TrashReason
    vm: str | None
    vm_id: str | None
    disks: list[str]
    files: list[str]
    created_at: float
    expires_at: float


class TaskNotes(TypedDict, total=False):
    """What the result of any task may add."""

    warning: str
    trash: list[TrashSummary]
    removed_disks: list[str]
    before_start: list[str]  # what a restored or imported VM lacks on its host
    not_carried_over: list[str]


class VmResult(TaskNotes):
    """The result of most tasks that change a VM."""

    id: str
    name: str


class VmOrigin(TaskNotes, total=False):
    backup: VmBackup  # of a restored VM
    frozen: bool  # of a clone
    plan: Annotated[Plan, "What other VMs lose to a restored one."]


class NewVmResult(VmOrigin):
    """The result of a task that creates, clones, imports or restores a VM."""

    vm: VmSummary


class DiskChange(TaskNotes, total=False):
    size_bytes: int
    pool: str


class DiskResult(VmResult, DiskChange):
    """The VM and the disk that a task has changed."""

    disk: str


class NicResult(VmResult):
    """The VM and the NIC that a task has added or removed."""

    nic: NicView


class FirmwareResult(VmResult):
    """The VM and the firmware that it now has."""

    firmware: Literal["bios", "uefi"]
    secure_boot: bool
    chipset: Literal["i440fx", "q35"]


class SnapshotRestoreResult(VmResult):
    """The restored VM; `snapshot` is null if its state came from the trash or a backup."""

    snapshot: str | None


class FileRestoreResult(TypedDict):
    """The orphaned files that are back in their pool."""

    pool: str
    files: list[str]


class ReplicaCloneResult(VmResult):
    """The VM made from a replica, and the point in time of its data."""

    copied_at: float


class RecoveryResult(VmResult):
    """The recovered VM and its new node; `copied_at` is null unless it came from a replica."""

    node: str
    running: bool
    copied_at: float | None


class MigrationPromise(TypedDict):
    """The estimate for a migration with a deadline or minimum rate, and what was measured."""

    deadline_at: float | None
    floor_bps: int
    promised: bool
    seconds_low: float | None
    seconds_high: float | None
    wire_bytes: int
    early_seconds: float | None
    rate_bps: int


class MigrationFigures(TypedDict, total=False):
    sent_bytes: int
    pages: dict[str, int]
    downtime_seconds: float
    memory_seconds: float
    seconds: float
    promise: MigrationPromise


class MigrationResult(VmResult, MigrationFigures):
    """The migrated VM and its new node. A stopped VM has no figures about memory."""

    node: str
    plan: NotRequired[Annotated[Plan, "What a migration to another site has ended."]]


class DrainResult(TaskNotes):
    """The names of the VMs that have left the node, and its gateways' new nodes."""

    moved: list[str]
    gateways: NotRequired[list[PlannedHandover]]


class UndrainResult(TypedDict, total=False):
    """The VMs that are back on the node, and why others are not."""

    returned: list[str]
    stayed: list[str]


class RebalanceResult(RebalancePlan):
    """The migrations that were made, and those that were refused or failed."""

    failed: NotRequired[list[str]]


class GuestShutdown(TypedDict):
    """How one guest's shutdown ended."""

    name: str
    node: str
    result: str
    why: str


class ShutdownResult(TypedDict):
    """The guests and nodes that were shut down, and what failed."""

    vms: list[GuestShutdown]
    nodes: list[str]
    unreachable: list[NodeLeftOut]
    failed: list[str]


class BackupResult(TaskNotes):
    """The result of a task that works on one backup."""

    backup: VmBackup


class BackupCreationResult(BackupResult):
    """The new backup, and how much was read for it."""

    read_bytes: int
    full_reads: dict[str, str]  # why a disk was read in full, by its name


class BackupReplaceResult(BackupResult, SnapshotRestoreResult):
    """The VM, and the backup whose disks it now has."""


class BackupAttachResult(BackupResult):
    """The VM, the backup, and the serial number of its disk in the guest."""

    name: str
    serial: str


class VerificationResult(TypedDict, total=False):
    """The verified backup or, for a whole target, the number of its backups."""

    backup: VmBackup
    boot_seconds: float
    backups: int  # instead of the others, for a whole target


class PruneResult(TypedDict):
    """The target's free space afterwards; null if unknown."""

    free_bytes: int | None


class BackupLock(TypedDict):
    """A lock on a backup target, and its holder."""

    id: str
    host: str
    pid: int
    renewed_at: float
    exclusive: bool
    node: str | None
    state: str
    holder: str
    remedy: str


class UnlockResult(TypedDict):
    """The locks that were removed from a target, and those that stay."""

    removed: list[BackupLock]
    kept: list[BackupLock]


class RestoredVm(TypedDict):
    """A VM that was restored or, in a dry run, would be."""

    name: str
    node: str
    backup: VmBackup
    cluster: str | None
    deleted: bool
    before_start: list[str]


class RestoreAllResult(TaskNotes, total=False):
    """What was restored from a target or, in a dry run, would be."""

    dry_run: bool
    vms: list[RestoredVm]
    restored: Required[list[str]]
    existing: Required[list[str]]
    left_out: list[str]
    away: list[str]
    networks: list[str]
    schedules: list[str]
    notes: list[str]
    plan: Annotated[Plan, "What the restored VMs lack, and what other VMs lose to them."]


class TrainingResult(TypedDict):
    """The model's new version, and whether it is now in use."""

    model: str
    version: str
    figures: dict[str, float]
    better: bool
    promoted: bool


class SiteVmOutcome(TypedDict):
    """What happened to one VM, or in a dry run would."""

    id: str
    name: str
    node: Annotated[str, "The node that has the VM, or its copy."]
    copied_at: Annotated[float | None, "The point in time of the round."]
    state: Literal["running", "stopped", "passed", "failed", "skipped"]
    why: Annotated[str, "Why it failed or was skipped."]
    seconds: Annotated[float | None, "In a test, the time until the guest answered."]
    notes: Annotated[list[str], "How the VM differs from what it was at the other site."]


class SiteRecoveryResult(TypedDict):
    """The result of a test, switch or promotion of the copies at another site."""

    dry_run: bool
    vms: list[SiteVmOutcome]
    notes: list[str]
    failed: Annotated[list[str], "Each failed VM's name, and why."]
    plan: NotRequired[Annotated[Plan, "What a switch or a promotion ends."]]


CheckName = Literal[
    "node",
    "fsync",
    "locks",
    "fence",
    "path",
    "boot",
    "cpu",
    "windows",
    "pool",
    "move",
    "backup",
    "network",
    "connection",
    "clone",
    "migration",
    "restore",
    "fail-over",
    "cleanup",
    "kvm",
    "growth",
    "cpu-speed",
    "hashing",
    "memory",
    "random-io",
    "sequential-io",
    "network-speed",
]
CheckStatus = Literal["passed", "warning", "failed", "left_out"]


class ClusterCheck(TypedDict):
    """One check of a cluster test."""

    check: CheckName
    status: CheckStatus
    nodes: Annotated[list[str], "The nodes that it is about; of a migration, from and to."]
    subject: Annotated[str, "The name of its pool, backup target, network or VM; or empty."]
    kind: Annotated[str, "The kind of that subject, such as `shared rbd` or `s3`; or empty."]
    code: Annotated[str, "The cause, such as `network.mtu`; empty if the check has passed."]
    summary: str
    remedy: str
    figures: Annotated[dict[str, float], "What it measured. Each key ends with its unit."]


class TestedHost(TypedDict):
    """A host of a cluster test."""

    node: str
    version: str
    qemu: str
    accelerator: str
    cpu: Annotated[str, "The model of its processor."]
    cpus: int
    memory_bytes: int


class ClusterTestResult(TypedDict):
    """The checks of a cluster test."""

    seconds: float
    hosts: Annotated[list[TestedHost], "Those that took part."]
    checks: list[ClusterCheck]
    failed: Annotated[list[str], "A line for each check that failed."]
    unproved: NotRequired[Annotated[list[str], "What the test has not proved."]]


class DeletionResult(TaskNotes, total=False):
    """Empty if the node stopped between deleting the VM and ending the task."""

    id: str
    name: str


class SettlementResult(DeletionResult, total=False):
    """The outcome of an interrupted migration; empty if nothing was left to decide."""

    node: Annotated[str, "The VM's new node; empty if the VM has stayed."]


_ArrivalSource = TypedDict("_ArrivalSource", {"from": Annotated[str, "The VM's former node."]})


class ArrivalResult(VmResult, _ArrivalSource):
    """A VM that has migrated to this node."""


class MergeResult(TypedDict, total=False):
    """Empty if the VM's overlays were merged."""

    merge_postponed: Annotated[str, "Why the overlays will be merged later."]


class CdromResult(VmResult):
    """The VM and the drive whose medium was changed."""

    drive: str


class SnapshotResult(VmResult):
    """The VM and its new snapshot."""

    snapshot: str
    memory_bytes: int
    paused_seconds: float


class CaptureResult(VmResult):
    """The VM whose disks are held for an export, a backup or a copy to another site."""

    frozen: Annotated[bool, "Whether the guest agent had frozen the file systems."]


class ImageResult(TypedDict):
    """The new image, or the identical one that the node already had."""

    id: str
    name: str
    sha256: str


class CreatedImageResult(ImageResult):
    """The image that was created from a VM."""

    warning: NotRequired[str]


class TrashRestoreResult(DiskChange, total=False):
    """The VM and, by the kind of the entry, its disk, snapshot or firmware; or the files."""

    id: str
    name: str
    disk: str
    snapshot: str | None
    firmware: Literal["bios", "uefi"]
    secure_boot: bool
    chipset: Literal["i440fx", "q35"]
    files: list[str]
    plan: Annotated[Plan, "What other VMs lose to a restored one."]


class TrashPurgeResult(TaskNotes, total=False):
    """The VM if it still exists, and otherwise the id of the entry."""

    id: str
    name: str
    entry: str


class BackupPlugResult(TaskNotes):
    """The VM, and the serial number of the attached disk in the guest."""

    name: str
    serial: str


class RetentionResult(TypedDict):
    """What a schedule's retention has deleted."""

    deleted: Annotated[list[str], "The ids of the expired backups."]


class ScrubResult(TypedDict):
    """The number of files that were scrubbed."""

    files: int


class SiteRoundResult(TypedDict):
    """A round that was sent to another site."""

    sent_bytes: int
    round: str


class SourceTakeResult(TypedDict):
    """A VM that now reads its disks from a source, and has not started yet."""

    id: str
    name: str
    not_carried_over: list[str]
    warnings: list[str]
    start: Annotated[str | None, "The id of the task that starts it, if one does."]


class TypedResult(TypedDict, total=False):
    """A task's `result`, in the one member that is named like its kind, with `_` for each dot."""

    backup_apply: SnapshotRestoreResult
    backup_attach: BackupAttachResult
    backup_cleanup: TaskNotes
    backup_create: BackupCreationResult
    backup_delete: BackupResult
    backup_detach: TaskNotes
    backup_expire: RetentionResult
    backup_plug: BackupPlugResult
    backup_prepare: CaptureResult
    backup_prune: PruneResult
    backup_release: TaskNotes
    backup_remove: BackupResult
    backup_replace: BackupReplaceResult
    backup_restore: NewVmResult
    backup_restore_all: RestoreAllResult
    backup_restore_live: NewVmResult
    backup_unlock: UnlockResult
    backup_verify: VerificationResult
    cluster_rebalance: RebalanceResult
    cluster_scrub: ScrubResult
    cluster_shutdown: ShutdownResult
    cluster_test: ClusterTestResult
    image_create: CreatedImageResult
    image_fetch: ImageResult
    image_import: ImageResult
    ml_train: TrainingResult
    node_drain: DrainResult
    node_undrain: UndrainResult
    replica_clone: ReplicaCloneResult
    site_arrive: ArrivalResult
    site_cleanup: TaskNotes
    site_prepare: CaptureResult
    site_promote: SiteRecoveryResult
    site_step_install: NewVmResult
    site_step_retire: TaskNotes
    site_step_round: SiteRoundResult
    site_step_stop: TaskNotes
    site_step_test: TaskNotes
    site_switch: SiteRecoveryResult
    site_take: SiteRecoveryResult
    site_test: SiteRecoveryResult
    site_untrack: TaskNotes
    site_verify: TaskNotes
    source_cancel: ImportCancellation
    source_import: SourceImportResult
    source_move: VmResult
    source_take: SourceTakeResult
    trash_purge: TrashPurgeResult
    trash_restore: TrashRestoreResult
    vm_adopt: VmResult
    vm_arrive: ArrivalResult
    vm_cdrom_change: CdromResult
    vm_clean_up: TaskNotes
    vm_clone: NewVmResult
    vm_create: NewVmResult
    vm_delete: DeletionResult
    vm_disk_add: DiskResult
    vm_disk_limit: DiskResult
    vm_disk_move: DiskResult
    vm_disk_remove: DiskResult
    vm_disk_resize: DiskResult
    vm_export: VmResult
    vm_export_cleanup: TaskNotes
    vm_export_prepare: CaptureResult
    vm_fetch: NewVmResult
    vm_firmware_change: FirmwareResult
    vm_forget: VmResult
    vm_grow: GrowthResult
    vm_import: NewVmResult
    vm_import_foreign: NewVmResult
    vm_merge: MergeResult
    vm_migrate: MigrationResult
    vm_nic_add: NicResult
    vm_nic_remove: NicResult
    vm_rebuild: VmResult
    vm_recover: RecoveryResult
    vm_restart: VmResult
    vm_restore: SnapshotRestoreResult
    vm_settle: SettlementResult
    vm_snapshot: SnapshotResult
    vm_snapshot_delete: VmResult
    vm_start: VmResult
    vm_stop: VmResult
