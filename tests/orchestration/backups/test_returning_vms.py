"""A VM that comes back from a backup in place of a deleted one, or beside it."""

import pytest
import trio

from novacron.orchestration.backups.requests import RestoreAllBackups, RestoreBackup
from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.orchestration.host.hooks import SiteVm
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_history.lines import line_of
from novacron.orchestration.nodes.vm_history.turns import TURNS
from novacron.orchestration.storage.requests import RestoreTrashEntry
from novacron.vm.backups.reader import BackupReader
from tests.orchestration.backups.nodes import back_up
from tests.orchestration.qemu_host import create, do, until
from tests.orchestration.storage.test_returning_vms import references, referrer, to_trash
from tests.orchestration.storage.test_trash import bring_back
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow


async def restore(parts, name=None):
    request = RestoreBackup(source="db", target="vault", name=name)
    result = await do(parts, parts.backups.restores.restore, request)
    return vm_named(parts.inventory, name or "db"), result.get("warning", "")


async def test_a_copy_that_has_replaced_its_original_is_followed_through_later_returns(a):
    await create(a, "db", start=False, autostart="always")
    await back_up(a)
    copy, warning = await restore(a, "copy")
    assert (copy.autostart, "does not start with its node" in warning) == ("last", True)
    await do(a, a.vms.delete, DeleteVm(vm="db"))
    await a.vms.edit(EditVm(vm="copy", name="db"))
    await referrer(a, copy)
    await back_up(a)

    second = await bring_back(a, await to_trash(a, "db"), "db")
    await do(a, a.vms.delete, DeleteVm(vm="db"))
    await until(lambda: second["id"] in line_of(a.context.cluster, copy), "the line")
    third, _ = await restore(a)
    await until(lambda: references(a) == (("db",), ("db",), third.id), "the new references")


async def test_it_does_not_start_by_itself_if_the_vm_leaves_the_trash_meanwhile(a, monkeypatch):
    db = await create(a, "db", start=False, autostart="always")
    await back_up(a)
    entry, unpack = await to_trash(a, "db"), BackupReader.unpack

    async def unpack_and_undo(*arguments):
        unpacked = await unpack(*arguments)
        await do(a, a.trash.restore, RestoreTrashEntry(entry=entry["id"], name="first"))
        return unpacked

    monkeypatch.setattr(BackupReader, "unpack", unpack_and_undo)
    late, warning = await restore(a)
    assert vm_named(a.inventory, "first").autostart == "always"
    assert (late.autostart, late.copied_from) == ("last", db.id)
    assert "has already come back as first, so db does not start with its node" in warning


@pytest.mark.parametrize("on_two_nodes", [False, True])
async def test_only_one_of_two_simultaneous_restores_is_the_heir(a, b, monkeypatch, on_two_nodes):
    db = await create(a, "db", start=False, autostart="always")
    await back_up(a)
    entry, other = await to_trash(a, "db"), b if on_two_nodes else a
    await until(lambda: db.id not in b.context.cluster.view(VMS), "the deletion's record")
    unpack, clean_up_later = BackupReader.unpack, a.trash.revival.restores.clean_up_later
    judged, unpacked, ended = trio.Event(), trio.Event(), trio.Event()

    async def unpack_and_tell(*arguments):
        result = await unpack(*arguments)
        unpacked.set()
        return result

    async def linger_before_saving(*arguments, **options):
        judged.set()
        await unpacked.wait()
        with trio.move_on_after(0.3):  # Without turns, the other restore would end meanwhile.
            await ended.wait()
        await clean_up_later(*arguments, **options)

    monkeypatch.setattr(BackupReader, "unpack", unpack_and_tell)
    monkeypatch.setattr(a.trash.revival.restores, "clean_up_later", linger_before_saving)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bring_back, a, entry, "first")
        await judged.wait()
        late, warning = await restore(other)
        ended.set()
    assert vm_named(a.inventory, "first").autostart == "always"
    assert (late.autostart, late.copied_from) == ("last", db.id)
    assert "has already come back as first" in warning
    await until(lambda: not a.context.cluster.view(TURNS), "the end of the turns")


async def test_it_does_not_start_by_itself_if_another_cluster_made_the_backup(a):
    library = a.backups.creation._library
    library.cluster_id = lambda: "c0ffee"
    await create(a, "db", start=False, autostart="always")
    await back_up(a)
    await do(a, a.vms.delete, DeleteVm(vm="db"))
    library.cluster_id = lambda: "decade"
    back, warning = await restore(a)
    assert (back.autostart, "may still exist in the cluster" in warning) == ("last", True)


async def test_restore_all_says_that_it_takes_the_name_of_a_vm_of_another_site(a):
    await create(a, "db", start=False)
    await back_up(a)
    await do(a, a.vms.delete, DeleteVm(vm="db"))
    a.context.hooks.site_vms_named.provide(lambda name: [SiteVm("1", name, "dr")])
    request = RestoreAllBackups(target="vault", dry_run=True)
    notes = (await do(a, a.backups.cluster_restores.restore_all, request))["notes"]
    assert "site dr has a VM db, which cannot come here while another has its name" in notes


async def test_restore_all_names_what_the_vms_that_come_back_lack(a):
    await create(a, "cache", start=False)
    await create(a, "db", start=False, after=["cache"])
    await back_up(a)
    for name in ("db", "cache"):
        await do(a, a.vms.delete, DeleteVm(vm=name))
    for dry_run in (True, False):
        request = RestoreAllBackups(target="vault", dry_run=dry_run)
        result = await do(a, a.backups.cluster_restores.restore_all, request)
        [lost] = result["plan"]["effects"]
        assert lost["text"] == "db loses its start after cache: there is no VM cache"
        assert (lost["outcome"], lost["text"] in result["notes"]) == ("ends", True)
    assert lost["vm_id"] == vm_named(a.inventory, "db").id
