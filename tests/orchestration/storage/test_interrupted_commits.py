"""QEMU keeps its write lock on the target of a cancelled commit, which must block no later copy."""

from novacron.orchestration.storage.requests import CloneVm
from novacron.vm.errors import VmCapacityError
from novacron.vm.storage import block_jobs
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
