"""What a VM's record says about disks that are still elsewhere, to this and to earlier releases."""

from types import SimpleNamespace

import pytest
from pydantic import ValidationError

from novacron.cli.vm.show import _format_live_import
from novacron.orchestration.vms.live_copies.overlays import check_pools
from novacron.orchestration.vms.live_copies.writes import DiskActivity, with_activity
from novacron.orchestration.vms.views import live_import_view
from novacron.units import GIB, MIB
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.sources import shell
from novacron.vm.spec import BackupChain, Disk, SourceExport, Vm, VmImport
from novacron.vm.storage import backup_chains
from novacron.vm.versions import check_receiver, required_version

EXPORT = SourceExport(label="vda", locator="somewhere", size_bytes=8 * GIB)
ORIGIN = VmImport(source="old", vm_id="100", vm_name="shop")


def vm_with(restoring, origin=None):
    disk = Disk(name="root", file="root.qcow2", size_bytes=8 * GIB, slot=10, restoring=restoring)
    return Vm(name="db", memory_bytes=GIB, disks=(disk,), importing=origin)


def test_a_live_restore_is_stored_as_before():
    vm = vm_with(BackupChain(target="vault", backup="b", files={"root.000.qcow2": "s"}))
    stored = vm.model_dump(mode="json")
    assert (stored["spec_version"], "importing" in stored) == (5, False)
    assert stored["disks"][0]["restoring"].keys() == {"target", "backup", "files"}
    assert Vm.model_validate(stored) == vm


def test_no_earlier_release_takes_an_import_for_a_whole_disk_or_a_backup():
    vm = vm_with(EXPORT, ORIGIN)
    assert Vm.model_validate_json(vm.model_dump_json()) == vm
    assert required_version(vm_with(EXPORT)) == 8
    with pytest.raises(VmUnavailableError, match="for an import from a source, and"):
        check_receiver(vm, 7, "cannot migrate db", "b")
    with pytest.raises(ValidationError):
        BackupChain.model_validate(EXPORT.model_dump())


def test_a_pool_without_overlays_is_refused_with_a_remedy():
    ceph = SimpleNamespace(
        name="local", product="Ceph", capabilities=SimpleNamespace(qcow2_volumes=False)
    )
    with pytest.raises(VmInvalidError) as refusal:
        check_pools({"local": ceph}, vm_with(None))
    assert "--staging-pool" in refusal.value.remedy


def test_the_writes_of_successive_qemus_add_up():
    writes = None
    for process, count in (("a", 5), ("a", 7), ("b", 1), ("b", 2), ("c", 0)):
        writes = with_activity(writes, DiskActivity(process, count, 0.0))
    assert writes.total_bytes == 9


@pytest.mark.parametrize(
    ("data_bytes", "percent"), [(400 * MIB, 25), (None, 50), (0, 50), (MIB, 50)]
)
def test_progress_follows_the_data_if_the_sources_estimate_holds(data_bytes, percent):
    counts = {"data_bytes": data_bytes, "position_bytes": 4 * GIB, "copied_bytes": 100 * MIB}
    origin = ORIGIN.model_copy(update={"limit_bytes_per_second": MIB})
    view = live_import_view(vm_with(EXPORT.model_copy(update=counts), origin), "no link")
    assert _format_live_import(view) == (
        f"copying root ({percent} %, 100 MiB) from old:shop, limited to 1.0 MiB/s; waiting: no link"
    )


def test_a_cut_link_pauses_a_guest_well_before_its_disk_driver_gives_up():
    linux_scsi_timeout_seconds = 30
    unnoticed_seconds = 4 * shell.ALIVE_SECONDS
    waited_seconds = unnoticed_seconds + backup_chains.IMPORT_RECONNECT_SECONDS
    assert waited_seconds < 0.8 * linux_scsi_timeout_seconds
