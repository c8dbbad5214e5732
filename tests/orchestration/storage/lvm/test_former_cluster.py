"""A new cluster takes a LUN and its VMs from another, whose hosts still run."""

import contextlib

import pytest
import trio

from novacron.orchestration.frame.requests import DeleteVm, OfVm
from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.requests import TakeSnapshot
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.storage.lvm import wiping
from novacron.vm.storage.lvm.saved_pools import Owners
from novacron.vm.storage.lvm.service.reservation_messages import ArrayClient
from tests.orchestration.qemu_host import create, do, empty_trash, ended, failure, until
from tests.orchestration.sharing import cluster_of
from tests.orchestration.storage.lvm.nodes import SETUP, add_pool, has_pool, san_cluster
from tests.vm.storage.lvm.service.scsi_array import target_of
from tests.vm.storage.lvm.service.slips import zero_start

pytestmark = pytest.mark.slow


@contextlib.asynccontextmanager
async def new_cluster(names, san, new_data_directory, tmp_path):
    hosts = {name: await trio.to_thread.run_sync(lambda: san.add_host(**SETUP)) for name in names}
    settings = {name: {"lvm_service": str(hosts[name].socket)} for name in names}
    (tmp_path / "new").mkdir()
    async with cluster_of(names, new_data_directory, tmp_path / "new", **settings) as members:
        for member in members:
            member.lvm_host = hosts[member.name]
            member.parts.lvm.saved.owners = Owners(member.name, ["2" * 64])
        yield members


def writers(san):
    with target_of(san.directory) as target:
        return [n for n, host in enumerate(san.hosts) if any(target.may_write(host.directory.name))]


async def former_vms(member, pool="san"):
    lvm = member.parts.lvm
    listed = await lvm.former_cluster.list_vms(lvm.saved.groups[pool])
    return await member.failover.adoption.find(pool, *listed)


async def adopt(member, vm, *, hosts_are_off=False, pool="san", end=ended):
    lvm = member.parts.lvm
    await lvm.former_cluster.require_shut_out(lvm.saved.groups[pool], hosts_are_off=hosts_are_off)
    task = await member.failover.adoption.submit(
        pool, await former_vms(member, pool), vm, "test", hosts_are_off=hosts_are_off
    )
    return await end(member.parts, task)


async def test_a_living_cluster_is_locked_out_only_on_request_and_then_stays_out(
    new_data_directory, tmp_path
):
    async with san_cluster("ab", new_data_directory, tmp_path) as old:
        a, b = old.members
        db = await create(a.parts, "db", pool="san")
        await do(a.parts, a.parts.snapshots.create, TakeSnapshot(vm="db", name="monday"))
        await create(a.parts, "web", pool="san", start=False)
        for id in a.parts.inventory.vms:
            await a.catalog.save_in_pool(id)
        await until(lambda: writers(old.san) == [0, 1])
        assert await former_vms(b) == {}

        async with new_cluster("xy", old.san, new_data_directory, tmp_path) as (x, y):
            with pytest.raises(VmConflictError, match="another NovaCron cluster"):
                await add_pool(x.parts, x.lvm_host)
            with pytest.raises(VmInvalidError, match="--preempt stops"):
                await add_pool(x.parts, x.lvm_host, preempt=True)
            with pytest.raises(VmConflictError, match="other hosts have a SCSI reservation"):
                await add_pool(x.parts, x.lvm_host, take_over=True)
            assert writers(old.san) == [0, 1]
            await a.parts.pools.require_present(["san"])

            assert (await add_pool(x.parts, x.lvm_host, take_over=True, preempt=True))["failover"]
            await has_pool(y)
            await y.parts.lvm.fencing.own("san").require_writable()
            for member in a, b:
                own = member.parts.lvm.fencing.own("san")
                await own.reconcile(verify=True)
                assert "another cluster has taken the pool over" in own.why_not_writable
            assert writers(old.san) == [2, 3]

            # An idle host of release 290191266 registers again, and is preempted again.
            array = ArrayClient(b.lvm_host.client(), a.parts.pools.get("san").id)
            await array.register(core.make_key(core.tag_of("b"), 1), [])
            await until(lambda: writers(old.san) == [2, 3], "the former host's second lock-out")
            await b.stop()
            await array.register(0x1234, [])
            with pytest.raises(VmConflictError, match=r"outside this cluster can write.*0x1234"):
                await adopt(x, "db", hosts_are_off=True)
            await add_pool(x.parts, x.lvm_host, take_over=True, preempt=True)
            assert writers(old.san) == [2, 3]

            await adopt(y, "db")
            adopted = y.parts.inventory.vms[db.id]
            assert (adopted.wanted, adopted.disks) == (
                "stopped",
                a.parts.inventory.vms[db.id].disks,
            )
            assert [one.name for one in adopted.snapshots] == ["monday"]
            await do(y.parts, y.parts.commands.start, OfVm(vm="db"))
            assert (await y.parts.pool_service.check("san"))["clean"]
            with pytest.raises(VmNotFoundError, match="no VM db of a former cluster"):
                await adopt(x, "db")

            [(id, web)] = (await former_vms(x)).items()
            in_two_pools = {id: web.model_copy(update={"pool_ids": {"san": "1", "team": "2"}})}
            with pytest.raises(VmConflictError, match="also has disks in pool team"):
                await x.failover.adoption.submit("san", in_two_pools, id, "", hosts_are_off=False)
            await create(x.parts, "web", start=False)
            assert "web" in str(await adopt(x, "web", end=failure))
            assert [one.name for one in (await former_vms(x)).values()] == ["web"]

            # The former host's claims on the volumes must not keep their space.
            group = y.parts.lvm.saved.groups["san"]
            disks = {lv.name for lv in (await group.index()).disks(f"machines/{db.id}").values()}
            assert any(
                disks <= host.claims
                for host in (await group.hosts.read()).values()
                if host.node == "a"
            )
            await do(y.parts, y.parts.vms.delete, DeleteVm(vm="db", force=True))
            await empty_trash(y.parts)
            await until(lambda: group.has_left("a"))
            await wiping.wipe(group)
            assert len(disks) == 2
            assert not disks & (await group.index()).lvs.keys()


async def test_a_damaged_lun_without_reservations_needs_the_operators_word(
    new_data_directory, tmp_path
):
    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as old:
        a, b = old.members
        with target_of(old.san.directory) as target:
            target.has_reservations = False
        await add_pool(a.parts, a.lvm_host)
        db = await create(a.parts, "db", pool="san", start=False)
        await a.catalog.save_in_pool(db.id)
        for member in a, b:
            await member.stop()
        zero_start(a.lvm_host.device)

        async with new_cluster("x", old.san, new_data_directory, tmp_path) as [x]:
            with pytest.raises(VmConflictError, match="pool whose metadata is damaged"):
                await add_pool(x.parts, x.lvm_host)
            await add_pool(x.parts, x.lvm_host, "other", take_over=True, preempt=True)
            error = await adopt(x, "db", hosts_are_off=True, pool="other", end=failure)
            assert "its pool was called san" in str(error)
            await x.parts.lvm.pools.remove("other", force=True)

            await add_pool(x.parts, x.lvm_host)
            with pytest.raises(VmConflictError, match="cannot be locked out"):
                await adopt(x, "db")
            await adopt(x, db.id[:8], hosts_are_off=True)
            await do(x.parts, x.parts.commands.start, OfVm(vm="db"))
