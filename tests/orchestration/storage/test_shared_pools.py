"""One command adds a shared directory to every node that really mounts it."""

import os
import shutil
from functools import partial

import pytest

from novacron.api.operations.response_models import AddedPool
from novacron.orchestration.storage.requests import AddSharedPool
from novacron.orchestration.storage.shared_pools import SHARED_POOLS
from novacron.vm.errors import VmConflictError
from novacron.vm.storage import pool_identity, shared_directory
from novacron.vm.storage.pool import Pool, PoolUnavailableError, ensure_writable_pool_directories
from tests.orchestration.qemu_host import create, until
from tests.orchestration.sharing import cluster_of
from tests.prerequisites import overlay


@pytest.fixture
def cluster(new_data_directory, tmp_path):
    return partial(cluster_of, new_data_directory=new_data_directory, tmp_path=tmp_path)


@pytest.fixture
def nfs(tmp_path):
    (tmp_path / "nfs").mkdir()
    return tmp_path / "nfs"


async def add(member, path, name="nfs"):
    return await member.parts.shared_pools.add(AddSharedPool(name=name, path=str(path)))


def has(member, name="nfs"):
    return name in member.parts.pools.configured()


async def test_a_pool_reaches_nodes_that_were_down_and_leaves_all_once_it_is_empty(cluster, nfs):
    async with cluster("abc") as (a, b, c):
        await c.stop()
        added = await add(a, f"{nfs}/")
        assert (added["nodes"], [note[0] for note in added["notes"]]) == (["a", "b"], ["c"])
        assert [one["result"] for one in added["locks"]] == ["passed", "passed", "untested"]
        assert (await add(b, nfs))["id"] == added["id"]
        await c.boot()
        await until(lambda: has(c))
        db = await create(c.parts, "db", pool="nfs", on_node_loss="restart", start=False)
        with pytest.raises(VmConflictError, match="in use by VMs"):
            await a.parts.shared_pools.remove("nfs", force=False)

        await c.stop()
        c.has_quorum = False
        (c.host.root / "copy.db").unlink(missing_ok=True)
        await c.boot()
        await c.parts.pools.require_present(["nfs"])
        await c.stop()
        shutil.rmtree(nfs / "machines" / db.id)
        await a.parts.shared_pools.remove("nfs", force=False)
        c.has_quorum = True
        await c.boot()
        await until(lambda: not any(map(has, (a, b, c))))
        assert (nfs / "pool.json").exists()


async def test_other_storage_other_ids_and_taken_names_are_refused(cluster, nfs, tmp_path):
    (empty := tmp_path / "mount-point").mkdir()
    pools = {"nfs": str(empty), "own": str(tmp_path)}
    async with cluster("ab", b={"pools": pools, "shared_pools": ("nfs",)}) as (a, b):
        with pytest.raises(VmConflictError, match=r"on b, .* not the same storage"):
            await add(a, nfs)
        with pytest.raises(VmConflictError, match=r"on b, .* has that name"):
            await add(a, nfs, "own")
        with pytest.raises(VmConflictError, match="has that name"):
            await add(a, nfs, "local")
        with pytest.raises(VmConflictError, match="already the pool local"):
            await add(a, a.parts.pools.get("local").path, "twin")
        with pytest.raises(PoolUnavailableError, match="does not exist"):
            await add(a, tmp_path / "missing", "other")
        assert not list(nfs.iterdir())
        assert not a.catalog.cluster.view(SHARED_POOLS)
        assert not has(b, "twin")
    pool = Pool("nfs", nfs)
    with pytest.raises(PoolUnavailableError, match="id 998, but 997"):
        shared_directory.check_probe(
            shared_directory.write_probe(pool), {"u": 997}, {"u": 998}, pool
        )


def test_a_directory_of_another_owner_is_refused_with_the_command_to_run(tmp_path, monkeypatch):
    # Root may write anywhere.
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(PoolUnavailableError) as refused:
        shared_directory.write_probe(Pool("nfs", tmp_path / "our team"))
    assert f"chown {os.geteuid()}:{os.getegid()} '{tmp_path}/our team'" in refused.value.remedy


@pytest.mark.parametrize("compared", [True, False], ids=["with a peer", "alone"])
async def test_a_node_that_returns_with_a_copy_does_not_use_it(cluster, nfs, tmp_path, compared):
    async with cluster("ab") as (a, b):
        await b.stop()
        await add(a, nfs)
        # On b the path leads to a copy.
        (copy := tmp_path / "copy").mkdir()
        while (nfs / "pool.json").stat().st_ctime_ns == shutil.copy(
            nfs / "pool.json", copy / "pool.json"
        ).stat().st_ctime_ns:
            pass
        b.host.vm |= {"pools": {"nfs": str(copy)}, "shared_pools": ("nfs",)}
        if not compared:
            await a.stop()
        await b.boot()
        shared = b.parts.shared_pools
        await until(lambda: shared.health_problem)
        assert ("not the same storage" if compared else "may be a copy") in shared.health_problem
        assert not shared._saved


async def test_replaced_storage_is_accepted_once_for_all_nodes(cluster, nfs):
    async with cluster("ab") as (a, b):
        old = (await add(a, nfs))["id"]
        (nfs / "pool.json").unlink()
        with pytest.raises(PoolUnavailableError):
            await add(a, nfs)
        new = (await a.parts.pools.accept(a.parts.pools.get("nfs"))).id
        assert (await add(a, nfs))["id"] == new != old
        await until(lambda: b.parts.pools.status(b.parts.pools.get("nfs")).id == new)


async def test_a_pool_of_the_configuration_can_be_handed_over_to_the_cluster(cluster):
    async with cluster("ab") as (a, b):
        await create(b.parts, "db", pool="team", start=False)
        assert (await add(a, a.cluster.pool, "team"))["nodes"] == ["a", "b"]
        await until(lambda: "team" in b.parts.shared_pools._saved)
        await b.stop()
        b.host.vm |= {"pools": {}, "shared_pools": ()}
        await b.boot()
        await b.parts.pools.require_present(["team"])
        assert b.parts.pools.get("team").shared


async def test_a_pool_whose_locks_are_only_local_on_one_host_is_added_with_a_warning(
    cluster, nfs, tmp_path
):
    # An overlay would remember that these were missing.
    pool_identity.create_identity(nfs)
    ensure_writable_pool_directories(Pool("nfs", nfs))
    with overlay(nfs, tmp_path / "overlay") as mount:
        wrong = {"pools": {"nfs": str(mount)}, "shared_pools": ("nfs",)}
        async with cluster("abc", a=wrong) as (a, b, _):
            added = await add(a, nfs)
            assert added["nodes"] == ["a", "b", "c"]
            assert [one["result"] for one in added["locks"]] == ["local", "passed", "passed"]
            [warning] = added["warnings"]
            assert "only local on a:" in warning
            AddedPool.model_validate(added)
            assert (await b.parts.pool_service.check("nfs"))["clean"]
    assert not list((nfs / "incoming").iterdir())
