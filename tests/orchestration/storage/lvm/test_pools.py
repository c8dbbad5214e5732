"""Adding, sharing, growing and removing LVM pools, with real LVM on loop devices."""

import subprocess
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.orchestration.checks.doctor.runner import run_checks
from novacron.orchestration.checks.doctor.volume_groups import volume_group_checks
from novacron.orchestration.frame.requests import DeleteVm, OfVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes import own
from novacron.orchestration.storage.lvm import adoption, metrics
from novacron.orchestration.storage.lvm.records import LVM_POOLS, LvmPool
from novacron.orchestration.storage.lvm.requests import UnlockPool
from novacron.orchestration.storage.requests import GiveUpPool
from novacron.units import GIB
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.storage.lvm.saved_pools import LvmSettings, Owners
from novacron.vm.storage.lvm.service.messages import GroupAbsentError
from novacron.vm.storage.lvm.service.queueing import queues_for_ever
from tests.orchestration.qemu_host import Host, create, do, empty_trash, until
from tests.orchestration.storage.lvm.nodes import add_pool, has_pool, lun_with_hosts, san_cluster
from tests.vm.storage.lvm.service.scsi_array import target_of
from tests.vm_names import has_vm

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _short_polls(monkeypatch):
    monkeypatch.setattr(adoption, "RETRY_SECONDS", 0.5)
    monkeypatch.setattr(metrics, "POLL_INTERVAL_SECONDS", 0.2)


def add(member, name="san", **more):
    return add_pool(member.parts, member.lvm_host, name, **more)


def lacks_pool(member):
    return "san" not in member.parts.pools.configured()


async def findings(parts):
    return dict(await run_checks(volume_group_checks(parts.lvm, set()), 120))


async def test_a_shared_pool_reaches_every_node_that_sees_it_and_survives_a_lost_state(
    new_data_directory, tmp_path
):
    async with san_cluster("abcd", new_data_directory, tmp_path, blind="d", add=False) as cluster:
        a, b, c, d = cluster.members
        await c.stop()
        added = await add(a)
        assert (added["shared"], added["failover"]) == (True, True)
        assert "d does not see the volume group; it adds the pool once it can" in added["notes"]
        await c.boot()
        for member in (b, c):
            await has_pool(member)
            assert member.parts.pools.get("san").id == added["id"]
        await until(lambda: d.parts.lvm.adoption.unseen)
        assert lacks_pool(d)
        assert not d.parts.lvm.health_problem
        assert (await findings(d.parts))["paths san"].code == "lvm.unseen"

        with pytest.raises(VmConflictError, match="already the pool san"):
            await add(b, "other")
        for name in ("san", "team"):
            with pytest.raises(VmConflictError, match="has that name"):
                await add(d, name)
        assert (await d.lvm_host.client().inspect(d.lvm_host.device)).group is None

        await b.stop()
        b.has_quorum = False
        await b.boot()
        await has_pool(b)
        b.has_quorum = True

        collections = a.service.collections
        await collections.update(LVM_POOLS, "san", lambda old: None)
        await until(lambda: "san" in collections.view(LVM_POOLS), "the record's return")

        await create(a.parts, "db", pool="san", start=False)
        with pytest.raises(VmConflictError, match="in use by VMs"):
            await c.parts.lvm.pools.remove("san", force=False)
        await do(a.parts, a.parts.vms.delete, DeleteVm(vm="db"))
        await empty_trash(a.parts)
        await c.parts.lvm.pools.remove("san", force=False)
        await until(lambda: all(map(lacks_pool, (a, b, c))), "the pool's removal")
        assert (await add(c, "again"))["id"] == added["id"]


async def test_a_local_pool_has_one_user_until_it_is_shared(
    new_data_directory, tmp_path, monkeypatch
):
    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as cluster:
        a, b = cluster.members
        await b.stop()
        local = await add(a)
        assert (local["shared"], local["failover"], local["nodes"]) == (False, False, ["a"])
        assert "b runs an older release, without LVM pools" in local["notes"]
        await b.boot()
        with pytest.raises(VmConflictError, match="has a local pool of a"):
            await add(b, "mine", take_over=True)

        await create(a.parts, "db", pool="san")
        with pytest.raises(VmConflictError, match="VMs run in it: db"):
            await add(a)
        await do(a.parts, a.parts.commands.stop, StopVm(vm="db", force=True))
        await until(lambda: not a.parts.tasks.unfinished())
        a.has_quorum = False
        with pytest.raises(VmUnavailableError, match="take turns through the cluster state"):
            await add(a)
        a.has_quorum = True
        assert not a.parts.pools.get("san").shared

        async def fail(*arguments):
            raise StateUnavailableError("injected fault")

        former = a.parts.lvm.saved.groups["san"]
        with monkeypatch.context() as patch:
            patch.setattr(a.service.collections, "update", fail)
            with pytest.raises(StateUnavailableError):
                await add(a)
        assert lacks_pool(a)
        with pytest.raises(VmUnavailableError, match="removed"):
            async with former.changing():
                pass

        shared = await add(b)
        assert (shared["shared"], shared["id"]) == (True, local["id"])
        await has_pool(a)
        assert (await a.parts.pool_service.check("san"))["clean"]
        await do(a.parts, a.parts.commands.start, OfVm(vm="db"))
        await do(a.parts, a.parts.migration.migrate, MigrateVm(vm="db", to="b"))
        await until(lambda: has_vm(b.parts, "db"))
        assert (await b.parts.pool_service.check("san"))["clean"]


async def test_a_lun_grows_only_once_every_host_sees_its_size(
    new_data_directory, tmp_path, monkeypatch
):
    async with san_cluster("ab", new_data_directory, tmp_path) as cluster:
        a, b = cluster.members
        before = await a.parts.lvm.pools.grow("san")
        assert before["added_bytes"] == 0
        client = b.parts.lvm.saved.client
        old = await client.state(before["id"])
        await trio.to_thread.run_sync(cluster.san.grow, old.device_bytes + GIB)
        assert (await findings(a.parts))["lun san"].code == "lvm.can_grow"

        async def old_size(uuid):
            return old

        with monkeypatch.context() as patch:
            patch.setattr(client, "rescan", old_size)
            with pytest.raises(VmConflictError, match="but b sees 64"):
                await a.parts.lvm.pools.grow("san")
        assert (await a.parts.lvm.pools.grow("san"))["added_bytes"] == GIB
        space = await b.parts.pools.space(b.parts.pools.get("san"))
        assert space.size_bytes == before["size_bytes"] + GIB
        assert (await findings(b.parts))["lun san"].status == "ok"


async def test_the_verdict_and_the_faults_of_the_array_are_reported(new_data_directory, tmp_path):
    def change_array(**fields):
        with target_of(cluster.san.directory) as target:
            vars(target).update(fields)

    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as cluster:
        a, b = cluster.members
        change_array(enforces=False)
        added = await add(a)
        assert not added["failover"]
        assert "accepts a write" in added["no_failover"]
        await has_pool(b)
        await until(lambda: b.parts.pools.get("san").why_no_failover() == added["no_failover"])
        assert "cannot fail over" in (await findings(a.parts))["reservations san"].summary

        change_array(enforces=True)
        assert (await add(a))["failover"]
        await until(lambda: not b.parts.pools.get("san").why_no_failover())
        found = await findings(a.parts)
        assert {found[f"{one} san"].status for one in ("paths", "multipath", "reservations")} == {
            "ok"
        }

        a.has_quorum = False
        await b.parts.lvm.fencing._shared("san").lock_outs.lock_out("a")
        # The nodes of one process share their gauges.
        await b.stop()
        await until(lambda: metrics._LOCKED_OUT.values.get(("san",)) == 1)
        assert (await findings(a.parts))["reservations san"].code == "lvm.locked_out"
        a.has_quorum = True
        await until(lambda: metrics._LOCKED_OUT.values.get(("san",)) == 0)

        change_array(down=["host0p1"])
        await until(lambda: metrics._FAILED_PATHS.values.get(("san",)) == 1)
        assert (await findings(a.parts))["paths san"].code == "lvm.path_down"
        again = await add(a)
        assert again["failover"]
        assert "result of an earlier test" in again["notes"][0]
        change_array(down=[])
        await until(lambda: metrics._FAILED_PATHS.values.get(("san",)) == 0)


async def test_an_operator_frees_the_lock_of_a_dead_host(new_data_directory, tmp_path):
    async with san_cluster("ab", new_data_directory, tmp_path, add=False) as cluster:
        a, b = cluster.members
        with target_of(cluster.san.directory) as target:
            target.has_reservations = False
        await add(a)
        await has_pool(b)
        group, records = (
            b.parts.lvm.saved.groups["san"],
            b.parts.lvm.fencing._shared("san").own.records,
        )
        async with group.changing():
            pass
        await a.stop()
        a.cluster.removed["a"] = None
        while True:
            seen = await records.turn()
            if await records.replace(seen, seen.value.taken_by("a")):
                break
        with pytest.raises(VmUnavailableError) as refusal:
            async with group.changing():
                pass
        assert refusal.value.remedy.endswith("novacron pool unlock san a --node-is-off")

        request = UnlockPool(pool="san", lost_node="A", node_is_off=True)
        assert (await b.parts.lvm.pools.unlock(request))["state"] == "available"
        await create(b.parts, "db", pool="san", start=False)


async def test_a_host_without_the_san_searches_rarely_but_notices_a_new_device(
    autojump_clock, tmp_path, monkeypatch
):
    async def state(uuid):
        searches.append(trio.current_time())
        raise GroupAbsentError("no device")

    async def pass_for(seconds):
        searches.clear()
        end = trio.current_time() + seconds
        while trio.current_time() < end:
            await trio.sleep(await follower._reconcile("san"))
        return len(searches)

    monkeypatch.setattr(adoption, "RETRY_SECONDS", 100.0)
    monkeypatch.setattr(adoption, "BLOCK_DEVICES", tmp_path)
    searches, owners = [], Owners("a", ["1" * 64])
    record = LvmPool(settings=LvmSettings(uuid="u", owner=owners.cluster, device="/dev/sdb"))
    cluster = SimpleNamespace(view=lambda _: {"san": record}, watch=str, wait_started=None)
    saved = SimpleNamespace(owners=owners, settings={}, groups={}, name_of=lambda uuid: "")
    saved.is_other_pool, saved.client = lambda name: False, SimpleNamespace(state=state)
    follower = adoption.Adoption(None, cluster, saved, None)

    assert await pass_for(3 * 3600) == 8
    assert searches[-1] - searches[-2] == adoption.MAX_PAUSE_SECONDS
    assert await pass_for(100) == 0
    (tmp_path / "sdb").mkdir()
    assert await pass_for(100) == 1
    await pass_for(3600)
    follower.search_again()
    assert await pass_for(100) == 1
    assert follower.unseen == {"san": "no device of this host has its volume group"}


@pytest.mark.parametrize(("device", "result"), [("dm-0", True), ("dm-1", False), ("dm-10", None)])
def test_endless_queueing_is_told_from_a_number_of_retries(device, result):
    assert queues_for_ever("dm-0 on\ndm-1 12 chk\ndm-2 off\n", device) is result


async def test_a_device_with_other_data_or_another_owner_is_refused(
    host, new_data_directory, tmp_path
):
    stranger = Host(new_data_directory().root)
    with lun_with_hosts(tmp_path / "lun", "ab") as (_, hosts):
        async with (
            host.running(lvm_service=str(hosts["a"].socket)) as a,
            stranger.running(lvm_service=str(hosts["b"].socket)) as b,
        ):
            device = hosts["a"].device
            await trio.run_process(["mkswap", "--", device, "1024"], stdout=subprocess.DEVNULL)
            with pytest.raises(VmConflictError, match="swap"):
                await add_pool(a, hosts["a"], take_over=True)
            zero = ["dd", "if=/dev/zero", f"of={device}", "bs=1M", "count=1", "conv=fsync"]
            await trio.run_process([*zero, "status=none"])

            id = (await add_pool(a, hosts["a"]))["id"]
            await create(a, "db", pool="san", start=False)
            with pytest.raises(VmConflictError, match="a pool of another NovaCron node"):
                await add_pool(b, hosts["b"])
            assert (await add_pool(b, hosts["b"], take_over=True))["id"] == id
            with pytest.raises(VmUnavailableError, match="belongs to another node"):
                await a.pools.require_present(["san"])
            [orphan] = (await b.pool_service.check("san", repair=True))["findings"]
            assert (orphan["kind"], orphan["repaired"]) == ("orphan", True)


async def test_the_faults_of_a_pool_show_and_end_by_themselves(host, tmp_path, monkeypatch):
    def gauge(one):
        return one.values.get(("san",))

    monkeypatch.setattr(own, "POOL_TIMEOUT_SECONDS", 0)
    with lun_with_hosts(tmp_path / "lun", "a") as (_, hosts):
        async with host.running(lvm_service=str(hosts["a"].socket)) as parts:
            added = await add_pool(parts, hosts["a"])
            await until(lambda: (gauge(metrics._UNREACHABLE), gauge(metrics._FULL)) == (0, 0))
            assert (await findings(parts))["lvm-service"].code != "lvm.service_down"
            await until(lambda: "san" in parts.own_host._spaces)
            assert "san" in [one.name for one in (await parts.own_host.status()).pools]

            with monkeypatch.context() as patch:
                patch.setattr(parts.pools, "_reserved_bytes", added["free_bytes"])
                await until(lambda: gauge(metrics._FULL) == 1)
            await until(lambda: gauge(metrics._FULL) == 0)

            await trio.to_thread.run_sync(hosts["a"].stop)
            await until(lambda: gauge(metrics._UNREACHABLE) == 1)
            assert (await findings(parts))["lvm-service"].code == "lvm.service_down"
            assert (await parts.lost_pools.give_up(GiveUpPool(pool="san")))["given_up"]
            await until(lambda: gauge(metrics._UNREACHABLE) is None)
            await trio.to_thread.run_sync(hosts["a"].start)
            assert (await parts.pool_service.accept("san"))["state"] == "available"
            await until(lambda: gauge(metrics._UNREACHABLE) == 0)


def test_a_cluster_owns_its_groups_after_a_rotation_of_its_authority_but_no_others():
    before, after = Owners("a", ["1" * 64]), Owners("a", ["1" * 64, "2" * 64])
    assert after.cluster == before.cluster
    assert after.includes(before.cluster)
    joined = Owners("a", ["3" * 64])
    assert not joined.includes(before.cluster)
    assert joined.includes(before.node)
    assert not Owners("b", ["1" * 64]).includes(before.node)
