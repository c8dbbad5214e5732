"""A VM that comes back from a backup in place of a deleted one, or beside it."""

import pytest

from novacron.orchestration.backups.requests import RestoreBackup
from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.orchestration.nodes.vm_history.lines import line_of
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
