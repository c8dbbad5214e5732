"""Images are the cluster's: their names, the shared pools, and their uses on every node."""

from types import SimpleNamespace

import pytest
import trio

from novacron.api.operations.response_models import ClusterImage
from novacron.cluster.state.errors import StateUnavailableError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.requests import DeleteVm
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.storage.images.records import IMAGE_NAMES, IMAGE_USES, IMAGES
from novacron.vm.errors import VmConflictError, VmError, VmInvalidError, VmUnavailableError
from tests.orchestration.qemu_host import ended, until
from tests.orchestration.storage.images.conftest import (
    ANN,
    created,
    deleted,
    files,
    imported,
    listed,
    start_import,
)
from tests.vm_names import vm_named


async def delete_vm(parts, name):
    await ended(parts, await parts.vms.delete(DeleteVm(vm=name), "test"))


def states(parts):
    contents = parts.image_locator.cluster.view(IMAGES).values()
    return [file.state for content in contents for file in content.files.values()]


def holders(parts):
    """A node publishes an image only after it has adopted it."""
    contents = parts.image_locator.cluster.view(IMAGES).values()
    return {node for content in contents for file in content.files.values() for node in file.nodes}


async def test_a_shared_image_is_used_in_place_and_outlives_its_importer(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        iso = await imported(a, "setup", kind="iso", pool="team")
        box = await created(b, "box", iso="setup", pool="team", on_node_loss="restart")
        assert iso["id"] in {disk.image for disk in box.disks}
        assert await imported(b, "setup", kind="iso", pool="team") == iso
        with pytest.raises(VmConflictError, match=r"setup .*box \(b\)"):
            await a.cluster_images.deletion.delete_local("setup", ANN)
        await site.stop("a")
        del site.board.nodes["a"]
        c = await site.start("c")
        await created(c, "box-2", iso="setup", pool="team")
        assert (files(b), files(c), len(files(c, "team"))) == ([], [], 1)
        pool_id = c.pools.status(c.pools.get("team")).id
        await until(lambda: c.cluster_images.pool_nodes(pool_id) == ["b", "c"])
        view = ClusterImage.model_validate((await listed(c))["setup"])
        assert (view.nodes, view.uses) == (["b", "c"], ["box (b)", "box-2 (c)"])
        await delete_vm(b, "box")
        await delete_vm(c, "box-2")
        await deleted(b, "setup")
        assert (files(b, "team"), b.inventory.images, c.inventory.images) == ([], {}, {})
        views = [b.image_locator.cluster.view(one) for one in (IMAGES, IMAGE_NAMES, IMAGE_USES)]
        await until(lambda: not any(views))


@pytest.mark.slow
async def test_a_node_that_is_down_keeps_its_uses_and_deletes_its_copy_later(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        for name in ("used", "unused"):
            await imported(a, name, name.encode())
            await created(b, name, image=name)
        await delete_vm(b, "unused")
        uses = a.image_locator.cluster.view(IMAGE_USES)
        await until(lambda: len(uses) == 1 and states(a) == ["ready"] * 4)
        await site.stop("b")
        assert (await listed(a))["used"]["nodes"] == ["a", "b"]
        with pytest.raises(VmConflictError, match=r"used \(b\)"):
            await deleted(a, "used")
        await deleted(a, "unused")
        assert (list(await listed(a)), len(files(a)), len(files(b))) == (["used"], 1, 2)
        await imported(a, "unused", b"another content")
        b = await site.start("b")
        await until(lambda: len(files(b)) == 1)
        assert list(await listed(b)) == ["unused", "used"]


async def test_a_vm_created_without_a_quorum_cancels_the_deletion_of_its_image(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        await imported(a, "setup", kind="iso", pool="team")
        await until(lambda: b.inventory.images and "b" in holders(a))
        await site.stop("b")
        await deleted(a, "setup")
        assert (await listed(a), len(files(a, "team"))) == ({}, 1)
        await site.stop("a")
        b = await site.start("b", quorum=False)
        await created(b, "box", iso="setup", pool="team")
        with pytest.raises(StateUnavailableError):
            await deleted(b, "setup")
        await site.stop("b")
        a, b = await site.start("a"), await site.start("b")
        await until(lambda: a.inventory.images)
        assert (await listed(a))["setup"]["uses"] == ["box (b)"]


@pytest.mark.parametrize("pool", ["local", "team"])
async def test_either_a_deletion_or_a_concurrent_create_succeeds(open_site, pool):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        for number, step in enumerate(("operation.call", "image.hold", "image.release")):
            name = f"image-{number}"
            await imported(a, name, name.encode(), kind="iso", pool=pool)
            if pool == "local":
                await imported(b, name, name.encode(), kind="iso")
            ask, outcomes = site.board.nodes["a"].request, {}

            async def create_first(node, method, body, *, step=step, name=name, **more):
                if method == step and "create" not in outcomes:  # noqa: B023
                    outcomes["create"] = await succeeds(created(b, name, iso=name))  # noqa: B023
                return await ask(node, method, body, **more)  # noqa: B023

            site.board.nodes["a"].request = create_first
            outcomes["delete"] = await succeeds(deleted(a, name))
            site.board.nodes["a"].request = ask
            assert outcomes == {
                "create": step != "image.release",
                "delete": step == "image.release",
            }
            assert (name in await listed(a)) == outcomes["create"]


async def succeeds(call):
    try:
        await call
    except VmError:
        return False
    return True


async def test_only_one_of_two_concurrent_imports_gets_an_image_name(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        ends = {}

        async def attempt(parts, content):
            ends[content] = await parts.tasks.wait_ended(
                (await start_import(parts, "Base", content)).id
            )

        async with trio.open_nursery() as nursery:
            nursery.start_soon(attempt, a, b"1")
            nursery.start_soon(attempt, b, b"2")
        assert sorted(task.state for task in ends.values()) == ["done", "failed"]
        loser, content = (b, b"1") if ends[b"1"].state == "done" else (a, b"2")
        assert files(loser) == []
        await imported(loser, "base", content)
        assert [image["nodes"] for image in (await listed(a)).values()] == [["a", "b"]]
        await imported(a, "image", b"3")
        assert (await imported(b, "", b"4"))["name"] == "image-2"


async def test_a_name_taken_after_the_nodes_were_queried_is_still_refused(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        ask_hosts = b.image_locator.query_hosts

        async def overtaken():
            b.image_locator.query_hosts = ask_hosts
            before = await ask_hosts()
            await imported(a, "base")
            await until(lambda: states(b) == ["ready"])
            return before

        b.image_locator.query_hosts = overtaken
        task = await b.tasks.wait_ended((await start_import(b, "base", b"2")).id)
        assert task.error["code"] == "vm.conflict"
        assert task.error["why"].endswith(" a")


async def test_duplicates_of_an_older_release_stay_reachable(open_site):
    async with open_site() as site:
        first = await imported(await site.start("a", older=True), "base", b"1", pool="team")
        await site.stop("a")
        second = await imported(await site.start("b", older=True), "base", b"2", pool="team")
        await site.stop("b")
        a, b = await site.start("a"), await site.start("b")
        await until(lambda: len(a.inventory.images) == len(b.inventory.images) == 2)
        assert set(await listed(a)) == {"base@a", "base@b"}
        with pytest.raises(VmInvalidError, match="base@a, base@b"):
            await created(a, "web", image="base")
        with pytest.raises(VmInvalidError, match="base@a, base@b"):
            await deleted(a, "base")
        assert (await created(a, "web", image="base@b")).disks[0].image == second["id"]
        assert await deleted(b, "BASE@a") == {"deleted": first["id"]}
        assert list(await listed(a)) == ["base"]


async def test_image_names_and_uses_on_a_node_of_an_older_release_are_respected(open_site):
    async with open_site() as site:
        a, old = await site.start("a"), await site.start("old", older=True)
        await imported(old, "base")
        taken = await a.tasks.wait_ended((await start_import(a, "base", b"2")).id)
        assert taken.error["code"] == "vm.conflict"
        assert taken.error["why"].endswith(" old")
        await created(old, "web", image="base")
        await created(a, "db", image="base")
        await delete_vm(a, "db")
        with pytest.raises(VmConflictError, match=r"web \(old\)"):
            await deleted(a, "base")
        await delete_vm(old, "web")
        await deleted(a, "base")
        assert files(a) == files(old) == []
        # As after a fail-over: the VM is there, the record of its ISO is not.
        await imported(a, "setup", kind="iso", pool="team")
        await old.inventory.save(await created(a, "box", iso="setup", pool="team"))
        await a.inventory.drop(vm_named(a.inventory, "box").id)
        with pytest.raises(VmConflictError, match=r"box \(old\)"):
            await deleted(a, "setup")
        await site.stop("old")
        with pytest.raises(VmUnavailableError, match=r"\bold\b"):
            await deleted(a, "setup")


async def test_a_recoverable_vm_of_a_removed_node_keeps_its_image(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        await imported(b, "setup", kind="iso", pool="team")
        box = await created(b, "box", iso="setup", pool="team")
        record = VmRecord(name="box", node="b", node_name="b", spec=box.model_dump(mode="json"))
        await a.context.cluster.started.update(VMS, box.id, lambda old: record)
        await until(lambda: a.inventory.images)
        await site.stop("b")
        del site.board.nodes["b"]
        with pytest.raises(VmConflictError, match=r"box \(recoverable from b\)"):
            await deleted(a, "setup")
        await a.context.cluster.started.update(VMS, box.id, lambda old: None)
        await deleted(a, "setup")
        assert files(a, "team") == []


async def test_a_vm_of_a_dead_node_keeps_its_image_also_without_a_published_use(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        await imported(b, "setup", kind="iso", pool="team")
        box = await created(b, "box", iso="setup", pool="team")
        collections = a.context.cluster.started
        await until(lambda: a.inventory.images and collections.view(IMAGE_USES))
        await site.stop("b")
        # As the destination of an interrupted migration leaves it.
        await collections.update(IMAGE_USES, f"vm/{box.id}", lambda old: None)
        record = VmRecord(name="box", node="b", node_name="b", spec=box.model_dump(mode="json"))
        await collections.update(VMS, box.id, lambda old: record)
        with pytest.raises(VmConflictError, match=r"box \(b\)"):
            await deleted(a, "setup")

        # A use that shows only while the deletion waits for b cancels it.
        await collections.update(VMS, box.id, lambda old: None)
        await deleted(a, "setup")
        await a.inventory.save(box)
        await until(lambda: a.inventory.images)
        await a.inventory.drop(box.id)
        await deleted(a, "setup")
        await collections.update(VMS, box.id, lambda old: record)
        del site.board.nodes["b"]
        a.cluster_images.controller.enqueue_all()
        await until(lambda: states(a) != ["deleting"])
        assert (states(a), len(files(a, "team"))) == (["ready"], 1)


async def test_an_import_does_not_reuse_an_image_that_is_being_deleted(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        await imported(a, "setup", kind="iso", pool="team")
        await until(lambda: b.inventory.images and "b" in holders(a))
        await site.stop("b")
        await deleted(a, "setup")
        b = await site.start("b", quorum=False)
        task = await start_import(b, "setup", kind="iso", pool="team")
        assert (await b.tasks.wait_ended(task.id)).error["code"] == "vm.conflict"


async def test_a_shared_image_is_not_deleted_before_the_cluster_state_has_started(
    open_site, monkeypatch
):
    monkeypatch.setattr("novacron.orchestration.storage.images.locator.STATE_TIMEOUT_SECONDS", 0.01)
    async with open_site() as site:
        a, _ = await site.start("a", older=True), await site.start("b")
        await imported(a, "setup", kind="iso", pool="team")
        state = SimpleNamespace(
            service=trio.sleep_forever, started_service=None, is_standalone=False
        )
        a.image_locator.cluster = ClusterRecords(state)
        with pytest.raises(StateUnavailableError):
            await a.cluster_images.deletion.delete_local("setup", ANN)
        assert len(files(a, "team")) == 1


async def test_an_archive_is_not_imported_without_the_image_that_it_reuses(open_site, monkeypatch):
    async with open_site() as site:
        a = await site.start("a")
        await imported(a, "setup", kind="iso")
        box, setup = await created(a, "box", iso="setup"), a.inventory.image("setup")
        await delete_vm(a, "box")

        async def unpack(pools, received, pool, id, *_, progress):
            return box.model_copy(update={"id": id}), [setup.model_copy(update={"id": id})]

        async def chunks():
            yield b"an archive"

        async def reserve(name, vm_id):
            await deleted(a, "setup")

        monkeypatch.setattr("novacron.vm.archive.unpacking.unpack", unpack)
        monkeypatch.setattr(a.names, "reserve", reserve)
        task = await a.tasks.wait_ended((await a.imports.receive("", 0, "test", chunks())).id)
        assert (task.error["code"], "setup" in task.error["why"]) == ("vm.conflict", True)
        assert not a.inventory.vms


async def test_local_images_need_no_quorum_and_are_published_later(open_site):
    async with open_site() as site:
        a, b = await site.start("a", quorum=False), await site.start("b")
        await imported(a, "base")
        await imported(a, "other", b"2")
        await deleted(a, "other")
        await created(b, "web", image="base")
        site.engines["a"] += site.engines["b"]
        await until(lambda: states(b) == ["ready"] * 2)
