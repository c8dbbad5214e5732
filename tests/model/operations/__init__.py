"""Everything that an operator can ask for. A new operation is a class here and an entry in WEIGHTS."""

from tests.model.operations import copies, disks, images, pools, power, snapshots, trash, vms
from tests.model.operations.operation import Operation

WEIGHTS: dict[type[Operation], int] = {
    vms.Create: 3,
    vms.Edit: 2,
    vms.Rename: 1,
    vms.Protect: 1,
    vms.Eject: 1,
    vms.Delete: 1,
    vms.Migrate: 4,
    vms.MigrateOffline: 2,
    vms.PlanMigration: 1,
    power.Start: 5,
    power.Stop: 1,
    power.ForceStop: 1,
    power.Restart: 1,
    power.Pause: 1,
    power.Resume: 2,
    snapshots.Snapshot: 8,
    snapshots.Restore: 7,
    snapshots.DeleteSnapshot: 5,
    disks.AddDisk: 3,
    disks.Resize: 4,
    disks.RemoveDisk: 3,
    copies.Clone: 2,
    copies.Export: 2,
    copies.Import: 2,
    images.ImportImage: 1,
    images.DownloadImage: 1,
    images.DeleteImage: 2,
    trash.RestoreTrash: 4,
    trash.PurgeTrash: 2,
    trash.PurgeDeleted: 1,
    trash.ReviveVm: 2,
    pools.RepairPools: 1,
}
