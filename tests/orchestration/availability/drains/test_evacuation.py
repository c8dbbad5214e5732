"""A drain migrates several VMs at once, and places each with regard to those on their way."""

from __future__ import annotations

import os

import pytest
import trio

from novacron.orchestration.availability.drains import evacuation
from novacron.orchestration.availability.drains.pace import DrainPace
from novacron.orchestration.availability.drains.requests import DrainNode
from novacron.orchestration.migration import source
from novacron.orchestration.migration.requests import MigrateVm
from tests.orchestration.qemu_host import MIB, Host, bring, create, ended, failure, until

pytestmark = pytest.mark.skipif(
    len(os.sched_getaffinity(0)) == 1, reason="one CPU migrates one VM at a time"
)


def hold_preparations(host):
    """Keep the migrations to *host* before their QEMU's start; return them, and their release."""
    prepare, held, release = host.peers.methods["vm.prepare"], [], trio.Event()

    async def wait_first(node, request):
        held.append(request)
        await release.wait()
        return await prepare(node, request)

    host.peers.methods["vm.prepare"] = wait_first
    return held, release


@pytest.mark.parametrize("fleet_seconds", [3600, 0], ids=["known nodes", "queried again"])
async def test_vms_that_leave_together_keep_apart(
    hosts, new_data_directory, monkeypatch, fleet_seconds
):
    monkeypatch.setattr(evacuation, "FLEET_SECONDS", fleet_seconds)
    hosts.append(third := Host(new_data_directory().root))
    third.peers = hosts[0].peers.board.node("c")
    async with hosts[0].running() as a, hosts[1].running() as b, third.running() as c:
        await create(a, "db-1", start=False)
        second = await create(a, "db-2", start=False)
        await a.inventory.save(second.model_copy(update={"away_from": ("db-1",)}))
        (to_b, release_b), (to_c, release_c) = map(hold_preparations, hosts[1:])
        task = await a.drains.drain(DrainNode(), "test")
        await until(lambda: len(to_b + to_c) == 2, "two migrations at once")
        assert a.tasks.view(task.id)["progress"]["text"] == "migrating db-1, db-2"
        release_b.set()
        release_c.set()
        assert await ended(a, task) == {"moved": ["db-1", "db-2"]}
        assert len(b.inventory.vms) == len(c.inventory.vms) == 1


async def test_a_vm_that_lost_the_last_room_to_another_stays(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        for name in ("db", "web"):
            await create(a, name)
        b.admission.capacity.cpu_limit = 1
        error = await failure(a, await a.drains.drain(DrainNode(), "test"))
        assert error["why"].startswith("web: b: ")
        assert [[vm.name for vm in one.power.running()] for one in (a, b)] == [["web"], ["db"]]


async def test_vms_that_might_fill_a_pool_together_migrate_in_turn(hosts, monkeypatch):
    monkeypatch.setattr(source, "bytes_to_store", lambda *_: 1 << 60)
    async with hosts[0].running() as a, hosts[1].running():
        for name in ("db", "web"):
            await create(a, name, start=False)
        assert await ended(a, await a.drains.drain(DrainNode(), "test")) == {"moved": ["db", "web"]}
        web, db = (one for one in a.tasks.list() if one["kind"] == "vm.migrate")
        assert db["finished_at"] <= web["created_at"]


async def test_a_vm_whose_node_was_cordoned_while_it_waited_is_placed_again(
    hosts, new_data_directory, monkeypatch
):
    hosts.append(third := Host(new_data_directory().root))
    third.peers = hosts[0].peers.board.node("c")
    begin, begun = DrainPace.begin, []
    async with hosts[0].running() as a, hosts[1].running() as b, third.running() as c:

        async def cordon_before_the_second(pace, migration):
            begun.append(migration.node)
            if len(begun) == 2:
                await pace.wait_until_idle()
                await {"b": b, "c": c}[migration.node].admission.cordon.set("new disks")
            await begin(pace, migration)

        monkeypatch.setattr(DrainPace, "begin", cordon_before_the_second)
        for name in ("db", "web"):
            await create(a, name, start=False)
        assert await ended(a, await a.drains.drain(DrainNode(), "test")) == {"moved": ["db", "web"]}
        assert begun[1] != begun[2]


@pytest.mark.parametrize("cancelled", [False, True])
async def test_a_migration_that_failed_beside_others_is_repeated_unless_cancelled(hosts, cancelled):
    async with hosts[0].running() as a, hosts[1].running() as b:
        for name in ("db", "web"):
            await create(a, name, start=False)
        held, release = hold_preparations(hosts[1])
        task = await a.drains.drain(DrainNode(), "test")
        await until(lambda: len(held) == 2, "two migrations at once")
        node = a if cancelled else b
        [web] = (one for one in node.tasks.list("active") if one["subject"] == "web")
        await node.tasks.cancel(web["id"])
        release.set()
        assert (await a.tasks.wait_ended(task.id)).state == ("failed" if cancelled else "done")
        assert [vm.name for vm in a.inventory.vms.values()] == ["web"] * cancelled


async def test_an_arrival_leaves_a_turn_for_the_import_of_its_image(hosts, tmp_path):
    hosts[1].orchestration["parallel_tasks"] = 1
    (file := tmp_path / "vmlinuz").write_bytes(os.urandom(MIB))
    async with hosts[0].running() as a, hosts[1].running() as b:
        await bring(a, "linux", file)
        await create(a, "web", kernel="linux", start=False)
        await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
        await until(lambda: not a.inventory.vms, "the migration")
        assert [image.name for image in b.inventory.images.values()] == ["linux"]
