"""A guest's TPM in Ceph and through a fail-over. `make test-release` runs this."""

# ruff: noqa: F401, F811 - fixtures

from guest.build import build
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import RestoreSnapshot
from tests.orchestration.availability.failover.test_failover import etcd, sharing
from tests.orchestration.backups.nodes import migrate
from tests.orchestration.disk_contents import move
from tests.orchestration.qemu_host import answering, boot, bring, do, shell, until
from tests.orchestration.storage.ceph.test_pools import delete_all, pair, snapshot
from tests.orchestration.tpm_guest import READ, store, store_and_wait
from tests.vm_names import vm_named


async def stored(parts):
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
    await answering(parts, "db")
    return await shell(parts, READ, "db")


async def test_a_tpm_moves_to_ceph_migrates_and_is_restored_there(pair, ceph):
    a, b = pair
    await boot(a, "db", tpm=True)
    assert await shell(a, store("1st!"), "db") == "1st!"
    await move(a, "fast")
    await snapshot(a, "first", memory=False)
    assert await shell(a, store("2nd!"), "db") == "2nd!"
    await migrate(a, "b")
    assert await stored(b) == "2nd!"
    await store_and_wait(b, "3rd!")
    assert await shell(b, store("4th!"), "db") == "4th!"
    await do(b, b.migration.migrate, MigrateVm(vm="db", to="a", offline=True))
    assert await stored(a) == "4th!"
    await do(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="first"))
    assert await stored(a) == "1st!"
    await delete_all(a)
    assert ceph.images() == set()


async def test_a_tpm_in_a_shared_pool_migrates_and_fails_over(new_data_directory, tmp_path, etcd):
    async with sharing(new_data_directory, tmp_path, etcd) as (nodes, _):
        a, b, c = (node.parts for node in nodes)
        for name, path in zip(("kernel", "initrd"), build(print), strict=True):
            await bring(a, name, path, pool="team")
        vm = await boot(a, "db", tpm=True, pool="team", on_node_loss="restart")
        assert await shell(a, store("1st!"), "db") == "1st!"
        await migrate(a, "b")
        assert await stored(b) == "1st!"
        await until(lambda: not b.fence.exposed(vm_named(b.inventory, "db")), "sharing it")
        await store_and_wait(b, "2nd!")
        nodes[1].lose()
        await until(lambda: any(one.power.state(vm.id).has_qemu for one in (a, c)), "the fail-over")
        assert await stored(a if a.power.state(vm.id).has_qemu else c) == "2nd!"
