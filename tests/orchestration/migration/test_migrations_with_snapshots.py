"""A machine's snapshots move with it, and it returns to each of them where it went."""

import json

import pytest

from novacron.orchestration.frame.requests import DeleteVm, OfVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import DeleteSnapshot, ResizeDisk, RestoreSnapshot
from novacron.vm.errors import VmConflictError, VmUnavailableError
from tests.listing import matching
from tests.orchestration.firmware import halting_firmware as halting_firmware
from tests.orchestration.qemu_host import (
    MIB,
    answering,
    boot_with_disk,
    bring,
    create,
    disk_path,
    ended,
    layers,
    restore,
    shell,
    take,
    until,
)
from tests.orchestration.vms.test_wanted_state import hold
from tests.vm.disk_files import CONTENT, content, qcow2_disk, qemu_img
from tests.vm_names import vm_named


async def move(parts, to, **more):
    return await ended(
        parts, await parts.migration.migrate(MigrateVm(vm="web", to=to, **more), "test")
    )


async def write(parts, text):
    await shell(parts, f"echo {text} >/tmp/memory; echo {text} >/mnt/disk; sync")


async def read(parts):
    return (
        await shell(parts, "echo 3 >/proc/sys/vm/drop_caches; cat /tmp/memory /mnt/disk")
    ).split()


def places(parts):
    return sorted(path.name for path in matching(parts.pools.get("local").vms, "*/*"))


@pytest.mark.slow
async def test_a_running_machine_returns_to_its_snapshots_at_the_other_node(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot_with_disk(a)
        await write(a, "one")
        await take(a, "first")
        await write(a, "two")
        await take(a, "second", memory=False)
        await write(a, "three")
        files = places(a)
        await move(a, "b")
        assert (places(a), places(b)) == ([], files)
        assert await read(b) == ["three", "three"]
        await restore(b, "first")
        assert await read(b) == ["one", "one"]
        await until(lambda: not b.tasks.list("active"), "the end of all tasks")
        gone = DeleteSnapshot(vm="web", snapshot="first")
        await ended(b, await b.snapshots.delete(gone, "test"))
        await restore(b, "second")
        await answering(b)
        await shell(b, "mkdir -p /mnt && mount /dev/vda /mnt")
        assert await shell(b, "cat /mnt/disk") == "two"
        # And back, with what was merged meanwhile.
        await until(lambda: not b.tasks.list("active"), "the end of all tasks")
        await move(b, "a")
        assert await shell(a, "cat /mnt/disk") == "two"
        assert layers(a)


@pytest.mark.slow
@pytest.mark.parametrize("known", [False, True])
async def test_what_stands_on_an_image_brings_it_or_finds_it(hosts, tmp_path, known):
    for host in hosts:
        place = tmp_path / host.peers.name
        place.mkdir()
        host.vm |= {"pools": {"fast": str(place)}}
    async with hosts[0].running() as a, hosts[1].running() as b:
        image = qcow2_disk(tmp_path / "debian.qcow2")
        await bring(a, "debian", image, "disk", "fast")
        if known:
            # In another pool than the disk: what stood on it stands alone then.
            await bring(b, "other", image, "disk")
        await create(a, "web", image="debian", disk_bytes=8 * MIB, pool="fast", start=False)
        await take(a, "first")
        larger = ResizeDisk(vm="web", disk="root", size_bytes=12 * MIB)
        await ended(a, await a.disks.resize(larger, "test"))
        await take(a, "second")
        plan = await a.migration.dry_run(MigrateVm(vm="web", to="b"))
        assert (plan["image_bytes"] == 0) == known
        await move(a, "b")
        assert [one.name for one in b.inventory.images.values()] == ["other" if known else "debian"]
        assert len(layers(b)) == 3
        for name, size in (("second", 12), ("first", 8)):
            await restore(b, name)
            disk = vm_named(b.inventory, "web").disks[0]
            path = disk_path(b, disk)
            assert content(path) == CONTENT
            links = json.loads(
                qemu_img("info", "--output=json", "--backing-chain", "-f", "qcow2", path)
            )
            assert links[0]["virtual-size"] == disk.size_bytes == size * MIB
            assert any("/images/" in link["filename"] for link in links) != known


async def test_an_older_node_is_not_given_what_it_would_lose(hosts, monkeypatch):
    async with hosts[0].running() as a, hosts[1].running():
        await create(a, "web", start=False)
        await take(a, "first")
        answer = hosts[1].peers.methods["vm.offer"]

        async def older(node, body):
            return {"missing": (await answer(node, body))["missing"]}

        hosts[1].peers.methods["vm.offer"] = older
        with pytest.raises(VmUnavailableError, match="lose the snapshots"):
            await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")


@pytest.mark.slow
async def test_in_a_pool_that_both_mount_they_stay_where_they_are(hosts, tmp_path):
    for host in hosts:
        host.vm |= {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot_with_disk(a, pool="team")
        await write(a, "one")
        await take(a, "first")
        await write(a, "two")
        files = {path.name: path.stat().st_ino for path in tmp_path.glob("machines/*/*")}
        await move(a, "b")
        assert {path.name: path.stat().st_ino for path in tmp_path.glob("machines/*/*")} == files
        await restore(b, "first")
        assert await read(b) == ["one", "one"]


async def test_an_image_in_such_a_pool_is_kept_for_what_went_to_the_other_node(hosts, tmp_path):
    for host in hosts:
        host.vm |= {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running() as a, hosts[1].running() as b:
        await bring(a, "debian", qcow2_disk(tmp_path / "debian.qcow2"), "disk", "team")
        await create(a, "web", image="debian", disk_bytes=8 * MIB, pool="team", start=False)
        await move(a, "b")
        with pytest.raises(VmConflictError, match=vm_named(b.inventory, "web").id):
            await a.images.delete("debian")
        await ended(b, await b.vms.delete(DeleteVm(vm="web"), "test"))
        await a.images.delete("debian")


async def test_a_migration_queued_behind_a_restore_leaves_no_orphan(hosts, tmp_path):
    (tmp_path / "team").mkdir()
    shared = {"pools": {"team": str(tmp_path / "team")}, "shared_pools": ("team",)}
    async with hosts[0].running(**shared) as a, hosts[1].running(**shared) as b:
        vm = await create(a, "web", pool="team", start=False)
        await take(a, "one")
        release = await hold(a, vm)
        await a.snapshots.restore(RestoreSnapshot(vm="web", snapshot="one"), "test")
        migration = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
        release.set()
        await ended(a, migration)
        assert layers(b) == ["root", "root"], "the snapshot, and the overlay that is written to"


@pytest.mark.slow
async def test_a_paused_vm_stays_paused_and_usable_after_a_memory_snapshot(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        guest = a.power.state((await create(a, "web")).id).guest
        await a.vms.pause(OfVm(vm="web"))
        resumed_at = guest.resumed_at
        await take(a, "first")
        assert (await guest.execute("query-status"))["status"] == "paused"
        line = 'qemu-io -d device-root/virtio-backend "write -P 7 0 4k"'
        assert not await guest.execute("human-monitor-command", {"command-line": line})
        resize = ResizeDisk(vm="web", disk="root", size_bytes=2 * MIB)
        await ended(a, await a.disks.resize(resize, "test"))
        await take(a, "second")
        deletion = DeleteSnapshot(vm="web", snapshot="first")
        await ended(a, await a.snapshots.delete(deletion, "test"))
        assert (guest.state, guest.resumed_at) == ("paused", resumed_at)
        await move(a, "b")
        [arrived] = b.power.all_guests()
        assert not (await arrived.execute("query-status"))["running"]
        assert content(disk_path(b, vm_named(b.inventory, "web").disks[0]), 0, 1) == b"\7"
