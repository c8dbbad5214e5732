"""QEMU keeps its write lock on the target of a cancelled commit, which must block no later copy."""

import pytest
import trio

from novacron.orchestration.storage.requests import CloneVm
from novacron.orchestration.vms import overlays
from novacron.vm.errors import VmCapacityError
from novacron.vm.storage import block_jobs
from novacron.vm.storage.directory.merging import OverlayMerger
from tests.orchestration.disk_contents import assert_clean
from tests.orchestration.qemu_host import create, do, layers, take
from tests.orchestration.storage.images.test_templates import image_of
from tests.orchestration.storage.test_snapshots import delete, idle


async def test_a_vm_is_copied_while_a_failed_commit_waits_for_its_retry(host, monkeypatch):
    commits = []

    async def fail(guest, *_):
        commits.append(await guest.execute("query-jobs"))
        raise VmCapacityError("cannot merge overlays of web", why="No space left on device")

    async with host.running() as parts:
        web = await create(parts, "web")
        await take(parts, "first", memory=False)
        with monkeypatch.context() as patched:
            patched.setattr(block_jobs, "wait_copied", fail)
            await delete(parts, "first")
            assert [job["type"] for job in commits[0]] == ["commit"]
            assert b"".join([chunk async for chunk in parts.exports.send(web.id, "test")])
            await do(parts, parts.clones.clone, CloneVm(vm="web", name="copy"))
            await image_of(parts)
            await take(parts, "second", memory=False)
            await do(parts, parts.clones.clone, CloneVm(vm="web", name="old", snapshot="second"))
        await delete(parts, "second")
        await idle(parts)
        assert layers(parts) == ["root"]
        await assert_clean(parts)


@pytest.mark.parametrize("copy", ["clone", "image"])
async def test_a_snapshot_is_copied_right_after_a_cancelled_commit(host, monkeypatch, copy):
    async def fail(*_):
        raise VmCapacityError("cannot merge overlays of web", why="No space left on device")

    async def cancel(*_):
        merge.cancel()
        await trio.sleep_forever()

    async def always(*_, **__):
        return True

    monkeypatch.setattr(block_jobs, "wait_copied", fail)
    monkeypatch.setattr(OverlayMerger, "_should_commit", always)
    monkeypatch.setattr(overlays, "FIRST_RETRY_SECONDS", overlays.MAX_RETRY_SECONDS)
    async with host.running() as parts:
        web = await create(parts, "web")
        for name in ("first", "second"):
            await take(parts, name, memory=False)
        await delete(parts, "first")
        monkeypatch.setattr(block_jobs, "wait_copied", cancel)
        with trio.CancelScope() as merge:
            await parts.overlays.consolidate(web.id)
        assert merge.cancelled_caught
        if copy == "clone":
            await do(parts, parts.clones.clone, CloneVm(vm="web", name="old", snapshot="second"))
        else:
            await image_of(parts, snapshot="second")
