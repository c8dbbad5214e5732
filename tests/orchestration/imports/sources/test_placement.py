"""Where the VMs of a wave from a fake source arrive: on which of two nodes, and in a real Ceph."""

import contextlib
import subprocess
from types import SimpleNamespace

import pytest

from novacron.data_directory import DataDirectory
from novacron.errors import NetworkError
from novacron.orchestration.imports.sources import shares
from novacron.orchestration.imports.sources.registry import SourceRegistry
from novacron.vm.sources.errors import SourceUnreachableError
from tests.api.nodes import paired
from tests.orchestration.imports.sources.admins import (
    SETTINGS,
    SLOWLY,
    Admin,
    admin_at,
    define,
)
from tests.vm.launching import end_processes
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


@contextlib.asynccontextmanager
async def two_admins(folder, fake, settings=None):
    try:
        async with (
            paired(folder, SETTINGS | (settings or {})) as pair,
            pair.a.client() as at_a,
            pair.b.client() as at_b,
        ):
            a, b = Admin(pair.a, at_a), Admin(pair.b, at_b)
            await a.add_source(fake)
            yield a, b
    finally:
        for name in "ab":
            end_processes(DataDirectory(folder / name))


async def nodes_for(admin, *vms, **fields):
    return [vm["node"] for vm in (await admin("source.import.plan", vms=vms, **fields))["vms"]]


async def test_a_wave_is_placed_like_new_vms_and_counts_its_own(fake, tmp_path, monkeypatch):
    disks = {name: define(fake, tmp_path, name)[1] for name in ("db", "web", "wiki")}
    async with two_admins(tmp_path, fake) as (a, b):
        for admin in (a, b):
            admin.host.admission.capacity.cpu_limit = 1
        assert await nodes_for(a, *disks, live=True) == ["a", "b", None]
        assert "no node can host wiki" in await a.needs(*disks, live=True)
        assert await nodes_for(a, "db", "web", live=True, node="B") == ["b", None]
        stopped = await nodes_for(a, *disks)
        assert (stopped[:2], None in stopped) == (["a", "b"], False)
        await a.refused("source.import", "vm.not_found", vms=["db"], node="c")

        async def cut_off(registry, name):
            raise SourceUnreachableError("cannot connect", why="no route")

        with monkeypatch.context() as patch:
            patch.setattr(SourceRegistry, "try_here", cut_off)
            assert "b: cannot connect: no route" in await a.needs("db", "web", live=True)

        result = await a.result(await a.begin(*disks, live=True, parallel=1))
        assert [(vm["node"], vm["state"]) for vm in result["vms"]] == [
            ("a", "running"),
            ("b", "running"),
            (None, "failed"),
        ]
        await a.settled()
        a.assert_disk("db", disks["db"])
        b.assert_disk("web", disks["web"])


async def test_a_cordoned_node_gets_no_vm_and_cancels_the_others_share(fake, tmp_path):
    id, disk = define(fake, tmp_path, "db")
    async with two_admins(tmp_path, fake) as (a, b):
        await a("node.cordon")
        assert "cordoned" in await a.needs("db", node="a")
        assert (await a("source.vm.list"))["vms"][0]["needs"] == []
        task = await a.begin("db", **SLOWLY)
        await a.until(
            "task.read", lambda now: "copying" in now["progress"]["text"], task=task["id"]
        )
        await a("task.cancel", task=task["id"])
        await a.settled()
        b.assert_no_vms()
        assert not fake.vms[id].holder
        assert (await a.imported("db"))["node"] == "b"
        b.assert_disk("db", disk)


async def test_a_cancellation_that_does_not_reach_the_other_node_says_so(
    fake, tmp_path, monkeypatch
):
    define(fake, tmp_path, "db")

    async def unreachable(*arguments):
        raise NetworkError("cannot reach b", why="no route")

    async with two_admins(tmp_path, fake) as (a, b):
        monkeypatch.setattr(shares, "CANCEL", SimpleNamespace(call=unreachable))
        task = await a.begin("db", node="b", **SLOWLY)
        await a.until(
            "task.read", lambda now: "copying" in now["progress"]["text"], task=task["id"]
        )
        await a("task.cancel", task=task["id"])
        error = await a.failure(task)
        assert "db on b may still be running" in error["what"]
        assert "no route" in error["why"]
        assert b.host.inventory.vms


async def test_imports_reach_ceph_live_and_offline_despite_a_restart(root, fake, ceph, tmp_path):
    disks = {name: define(fake, tmp_path, name)[1] for name in ("db", "web")}
    ceph.new_pool()
    seen = set()

    def assert_in_ceph(name):
        vm = vm_named(admin.host.inventory, name)
        assert {vm.pool, *(disk.pool for disk in vm.disks)} == {"fast"}
        [image] = ceph.images() - seen
        seen.add(image)
        ceph.rbd("export", image, copy := tmp_path / f"{name}.copy")
        subprocess.run(["cmp", copy, disks[name]], check=True)
        assert not [*admin.host.pools.get("local").vms.glob(f"{vm.id}/*")]

    async with admin_at(root, fake) as admin:
        await admin("pool.add", **ceph.request())
        assert "--staging-pool" in await admin.needs("db", pool="fast", staging_pool="fast")
        outcome = await admin.imported("db", pool="fast")
        assert outcome["state"] == "stopped"
        assert_in_ceph("db")
        assert (await admin.imported("web", pool="fast", live=True, **SLOWLY))["state"] == "running"
    async with admin_at(root) as admin:
        await admin("vm.import.limit", vm="web", limit_bytes_per_second=0)
        tasks = (await admin("task.list"))["tasks"]
        await admin.result(next(one for one in tasks if one["kind"] == "source.move"))
        assert (await admin("vm.read", vm="web"))["state"] == "running"
        assert_in_ceph("web")
