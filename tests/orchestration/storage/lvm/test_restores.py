"""A pool whose LUN was overwritten at its start, with real LVM on loop devices."""

import shutil
from types import SimpleNamespace

import pytest

from novacron.orchestration.frame.requests import OfVm, StopVm
from novacron.orchestration.storage.lvm.requests import RestorePool
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.service.version_messages import VersionsClient
from tests.orchestration.qemu_host import create, do, until
from tests.orchestration.storage.lvm.nodes import (
    add_pool,
    has_pool,
    local_pool_node,
    lun_with_hosts,
    san_cluster,
)
from tests.orchestration.storage.lvm.test_pools import findings
from tests.vm.storage.lvm.lun_reader import LunReader
from tests.vm.storage.lvm.service.scsi_array import target_of
from tests.vm.storage.lvm.service.slips import make_group_with_one_area, write_gpt, zero_start

pytestmark = pytest.mark.slow


def restore(parts, **more):
    return parts.lvm.restores.restore(RestorePool(pool="san", **more))


async def add_pool_with_one_area(cluster):
    first = cluster.members[0]
    await make_group_with_one_area(cluster.san, owner=first.parts.lvm.saved.owners.node)
    await add_pool(first.parts, first.lvm_host)
    for member in cluster.members:
        await has_pool(member)
        await member.parts.lvm.saved.groups["san"].hosts.place()


async def change(member):
    async with member.parts.lvm.saved.groups["san"].changing() as under_way:
        await under_way.create(1, {})


def may_write(san, host):
    with target_of(san.directory) as target:
        return any(target.may_write(host))


async def assert_not_formatted(member, san):
    with san.file.open("rb") as lun:
        before = lun.read(2**20)
        for name in "san", "other":
            with pytest.raises(VmConflictError, match="has the disks of pool san") as refusal:
                await add_pool(member.parts, member.lvm_host, name, take_over=True)
            assert "novacron pool restore san" in refusal.value.remedy
        lun.seek(0)
        assert lun.read(2**20) == before


async def test_the_latest_version_returns_once_the_vms_are_stopped(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        a, b = cluster.members
        await create(b.parts, "db", pool="san")
        assert (await restore(a.parts))["repaired"] == "nothing"
        assert (await findings(a.parts))["metadata san"].status == "ok"
        zero_start(a.lvm_host.device)
        write_gpt(a.lvm_host.device)

        found = await findings(a.parts)
        assert found["metadata san"].code == "lvm.metadata_damaged"
        await assert_not_formatted(a, cluster.san)
        with pytest.raises(VmConflictError, match="VMs run in it: db on b"):
            await restore(a.parts, force=True)
        await do(b.parts, b.parts.commands.stop, StopVm(vm="db", force=True))

        # As after a boot, the host must register before it can write.
        with target_of(cluster.san.directory) as target:
            for path in target.paths_of("host0"):
                target.log_in_again(path)
        await a.parts.lvm.fencing.own("san").reconcile(verify=True)
        done = await restore(a.parts)
        assert (done["repaired"], done["is_latest"], done["notes"]) == ("metadata", True, [])
        await has_pool(b)
        await do(b.parts, b.parts.commands.start, OfVm(vm="db"))
        assert (await b.parts.pool_service.check("san"))["clean"]


async def test_the_latest_version_survives_the_host_that_made_it(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as cluster:
        a, b = cluster.members
        await add_pool_with_one_area(cluster)
        await change(a)
        latest = LunReader(cluster.san).metadata
        zero_start(a.lvm_host.device)
        await a.stop()
        a.lvm_host.kill()

        await assert_not_formatted(b, cluster.san)
        with pytest.raises(VmUnavailableError, match="damaged"):
            await change(b)
        listed = await b.parts.lvm.restores.describe("san")
        assert (listed["latest"], listed["doubt"]) == (latest.sequence, "")
        done = await restore(b.parts)
        assert (done["version"], done["is_latest"]) == (latest.sequence, True)
        assert LunReader(cluster.san).metadata.views == latest.views


async def test_a_version_that_may_not_be_the_latest_needs_force(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as cluster:
        a, b = cluster.members
        await add_pool_with_one_area(cluster)
        await change(a)
        known = LunReader(cluster.san).metadata
        await b.stop()
        await change(a)
        zero_start(a.lvm_host.device)
        await b.boot()
        with pytest.raises(VmConflictError, match="b has not saved") as refusal:
            await restore(b.parts)
        assert refusal.value.remedy == "run this on a"
        with pytest.raises(VmConflictError, match=r"is not the latest.*another team's"):
            await restore(b.parts, version=known.sequence)
        with pytest.raises(VmInvalidError, match="no host that responds has version 999"):
            await restore(b.parts, version=999, force=True)

        # A turn that leaves no note, like one of an earlier release or of a host that dies in it.
        async with a.parts.lvm.fencing._shared("san").turns.turn():
            pass
        await a.stop()
        with pytest.raises(VmConflictError, match="no host that responds has the latest"):
            await restore(b.parts, force=True)
        assert may_write(cluster.san, "host0")
        # Before the restore, because that host's service may read the new version at any time.
        saved = await VersionsClient(a.lvm_host.client(), known.uuid).saved()
        done = await restore(b.parts, version=known.sequence, force=True)
        assert not done["is_latest"]
        # Its guests could still be writing to the volume that this version lacks.
        assert not may_write(cluster.san, "host0")
        assert "locked out" in done["notes"][0]
        restored = LunReader(cluster.san).metadata
        assert restored.views == known.views
        assert restored.sequence > saved.last_read

        async with b.parts.lvm.fencing._shared("san").turns.turn():
            zero_start(b.lvm_host.device)
        with pytest.raises(VmConflictError, match="a may have made a later one"):
            await restore(b.parts)
        await a.boot()
        await until(lambda: "a" in b.host.peers.round_trips())
        assert (await restore(b.parts))["is_latest"]


async def test_a_refused_restore_is_refused_again(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as cluster:
        a, _ = cluster.members
        await add_pool_with_one_area(cluster)
        await change(a)
        group = a.parts.lvm.saved.groups["san"]
        await group.client.create(group.uuid, 1, {})  # outside any turn
        zero_start(a.lvm_host.device)
        for _ in range(2):
            with pytest.raises(VmConflictError, match="the cluster's last change has left"):
                await restore(a.parts)


async def test_a_pools_device_without_a_saved_name_is_not_formatted(host, tmp_path):
    with lun_with_hosts(tmp_path / "lun", "a") as (san, hosts):
        async with host.running(lvm_service=str(hosts["a"].socket)) as parts:
            await make_group_with_one_area(san, owner=parts.lvm.saved.owners.node)
            await add_pool(parts, hosts["a"])
            zero_start(hosts["a"].device)
            write_gpt(hosts["a"].device)
            # The copies have the name, which a loop device never lacks.
            shutil.rmtree(hosts["a"].directory / "metadata")
            await assert_not_formatted(SimpleNamespace(parts=parts, lvm_host=hosts["a"]), san)


async def test_a_host_that_never_saw_the_group_does_not_format_its_lun(
    new_data_directory, tmp_path, monkeypatch
):
    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as cluster:
        a, b = cluster.members
        await add_pool_with_one_area(cluster)
        zero_start(a.lvm_host.device)
        b.lvm_host.stop()
        for name in "metadata", "groups":
            shutil.rmtree(b.lvm_host.directory / name)
        b.lvm_host.start()
        # A loop device has no WWID, and another name on each host.
        group, client = a.parts.lvm.saved.groups["san"], b.parts.lvm.saved.client
        wwid = (await VersionsClient(group.client, group.uuid).saved()).device_id
        report = await client.inspect(b.lvm_host.device)
        assert (report.damaged_group, report.obstacle) == (None, "")

        async def inspect(device):
            return report._replace(wwid=wwid)

        monkeypatch.setattr(client, "inspect", inspect)
        await assert_not_formatted(b, cluster.san)


async def test_a_local_pool_is_restored_without_a_cluster(host, tmp_path):
    async with local_pool_node(host, tmp_path) as parts:
        await create(parts, "db", pool="san", start=False)
        zero_start(parts.lvm.saved.settings["san"].device)
        with pytest.raises(VmUnavailableError, match="novacron pool restore"):
            await parts.pools.require_present(["san"])
        assert (await restore(parts))["is_latest"]
        await do(parts, parts.commands.start, OfVm(vm="db"))
