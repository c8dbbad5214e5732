"""Two QEMUs have one volume open, and no image lock reaches from one to the other."""

from unittest.mock import patch

import pytest

from novacron.orchestration.migration.handover import Handover
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.errors import VmError
from novacron.vm.live import migration
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.backups.nodes import migrate
from tests.orchestration.disk_contents import mebibytes
from tests.orchestration.qemu_host import MIB, create, failure, state, until
from tests.orchestration.replicas import write
from tests.orchestration.storage.lvm.nodes import POOL, san_cluster
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


async def loaded_bitmaps(guest):
    """QEMU loads a volume's bitmaps when it activates it, and writes them back when it quits."""
    nodes = await guest.execute("query-named-block-nodes", {"flat": True})
    return [bitmap["name"] for node in nodes for bitmap in node.get("dirty-bitmaps", ())]


async def test_the_destination_takes_the_disks_only_with_the_vm(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        a, b = (one.parts for one in cluster.members)
        await create(a, "db", pool=POOL, disk_bytes=2 * MIB, restart="no")
        vm = vm_named(a.inventory, "db")
        await driver_for(a.pools, POOL).add_bitmap(
            vm.disks[0].file, "kept", a.power.state(vm.id).guest
        )
        await write(a, "write -P 1 0 1M")
        before_release = []

        async def fail_once_the_memory_has_arrived(self, wait_stopped):
            await wait_stopped()
            await migration.wait_completed(b.power.state(vm.id).guest)
            before_release.append(await loaded_bitmaps(b.power.state(vm.id).guest))
            raise VmError("injected fault")

        with patch.object(Handover, "hand_over", fail_once_the_memory_has_arrived):
            await failure(a, await a.migration.migrate(MigrateVm(vm="db", to="b"), "test"))
        assert before_release == [[]]
        await until(lambda: state(a, "db")["state"] == "running" and not a.tasks.list("active"))
        await write(a, "write -P 2 1M 1M")
        await until(lambda: vm.id not in b.inventory.vms and not b.tasks.list("active"))

        await a.power.state(vm.id).guest.pause()
        await migrate(a, "b")
        await until(lambda: state(b, "db")["state"] == "paused")
        assert await loaded_bitmaps(b.power.state(vm.id).guest) == ["kept"]
        assert await mebibytes(b) == [1, 2]
