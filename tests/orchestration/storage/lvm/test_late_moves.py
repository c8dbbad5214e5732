"""A move to the trash that LVM commits after the task has given up, as with an array that hung."""

import pytest

from novacron.files.stored import new_id
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.storage.requests import RestoreTrashEntry
from novacron.vm.storage.drivers import trash_of
from novacron.vm.storage.trash import trashed_vm_directory
from novacron.vm.storage.volumes import directory_of
from tests.orchestration.qemu_host import create, do
from tests.orchestration.storage.lvm.nodes import POOL, san_cluster
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


async def test_volumes_that_reached_the_trash_late_get_an_entry(new_data_directory, tmp_path):
    async with san_cluster("a", new_data_directory, tmp_path) as cluster:
        a = cluster.members[0].parts
        trash = trash_of(a.pools.get(POOL))
        vm = await create(a, "db", pool=POOL, start=False)
        await trash.move(directory_of(vm.id), trashed_vm_directory(vm.id, "1"))
        [finding] = (await a.pool_service.check(POOL))["findings"]
        assert "novacron vm delete --trash db" in finding["remedy"]

        [entry] = (await do(a, a.vms.delete, DeleteVm(vm="db")))["trash"]
        await do(a, a.trash.restore, RestoreTrashEntry(entry=entry["id"], name="db"))
        assert (await a.pool_service.check(POOL))["findings"] == []

        # As if the repair of an orphan had ended late.
        await trash.move(
            directory_of(vm_named(a.inventory, "db").id), trashed_vm_directory(new_id(), "2")
        )
        await a.trash_store.adopt_unrecorded(a.pool_service.may_be_shared)
        assert [one.reason for one in a.trash_store.entries()] == ["orphan"]
