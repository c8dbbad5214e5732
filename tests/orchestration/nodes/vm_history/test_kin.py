"""A census of some VMs finds the VMs that were restored from them, on any node."""

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.kin import Kin
from tests.orchestration.networks.reserving import delete_vm, nodes
from tests.orchestration.qemu_host import create, until
from tests.vm_names import vm_named


async def test_it_follows_the_restored_vms_that_come_and_go(new_data_directory, tmp_path):
    async with nodes("ab", new_data_directory, tmp_path) as members:
        a = members[0]

        def new_indexes():
            return [
                Kin(m.records.cluster, m.parts.inventory, Node(m.name, m.name)) for m in members
            ]

        indexes = new_indexes()

        def fates():
            return [kin.census({"lost"}).fate("lost", "db").state for kin in indexes]

        await create(a.parts, "db", start=False)
        assert fates() == ["deleted", "deleted"]
        vm = await a.parts.inventory.update(
            vm_named(a.parts.inventory, "db").id, ancestors={"lost": 1.0}
        )
        assert fates()[0] == "restored"
        await until(lambda: fates() == ["restored", "restored"], "the catalog's record")
        indexes += new_indexes()
        assert fates() == ["restored"] * 4
        await delete_vm(a, "db")
        await until(
            lambda: not any(vm.id in one.records.cluster.view(VMS) for one in members),
            "the record's removal",
        )
        assert fates() == ["deleted"] * 4
