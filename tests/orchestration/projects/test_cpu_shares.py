"""No way into a project gives a VM more CPU shares than that allows."""

import pytest
from pydantic import ValidationError

from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.orchestration.imports.requests import PlanImport
from novacron.orchestration.projects.requests import EditProject
from novacron.orchestration.storage.requests import CloneVm, RestoreTrashEntry
from tests.orchestration.projects.shop import add_project, edit_project, new_vm, refused
from tests.orchestration.qemu_host import create, do, ended, submit, until
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.vm_names import id_of, vm_named


def test_no_limit_is_below_the_shares_of_a_new_vm():
    with pytest.raises(ValidationError, match="at least 100"):
        EditProject(project="shop", max_cpu_shares=99)


@pytest.mark.slow
async def test_every_way_in_keeps_to_the_limit(a):
    await add_project(a, allows=("user-network",), max_cpu_shares=500)
    await create(a, "plain", start=False, cpu_shares=400, numa="off")
    await do(a, a.clones.clone, CloneVm(vm="plain", name="shop_web"))
    await create(a, "shop_old", start=False, cpu_shares=400)
    [entry] = (await do(a, a.vms.delete, DeleteVm(vm="shop_old", trash=True)))["trash"]
    export = b"".join([chunk async for chunk in a.exports.send(id_of(a, "plain"), "test")])
    await until(lambda: not a.tasks.list("active"), "the export's clean-up")
    await ended(a, await a.imports.receive("shop_kept", len(export), "", parts_of(export)))
    for name in ("shop_web", "shop_kept"):
        vm = vm_named(a.inventory, name)
        assert (vm.cpu_shares, vm.numa) == (400, "off")

    await edit_project(a, max_cpu_shares=0)
    await create(a, "shop_db", start=False, cpu_shares=10)
    for call in (
        submit(a, new_vm("shop_new", cpu_shares=400)),
        a.vm_creation.placement(new_vm("shop_new", cpu_shares=400)),
        a.vms.edit(EditVm(vm="shop_db", cpu_shares=400)),
        a.vms.edit(EditVm(vm="plain", name="shop_plain")),
        a.clones.clone(CloneVm(vm="shop_web", name="shop_copy"), "test"),
        a.imports.receive("shop_in", len(export), "", parts_of(export)),
        a.trash.restore(RestoreTrashEntry(entry=entry["id"]), "test"),
    ):
        assert "400 CPU shares" in await refused(a, call, "project.not_allowed")

    # A VM keeps what it has, and may lower it, but cannot take that back.
    await a.vms.edit(EditVm(vm="shop_web", cpus=2))
    await a.vms.edit(EditVm(vm="shop_web", cpu_shares=300))
    await refused(a, a.vms.edit(EditVm(vm="shop_web", cpu_shares=301)), "project.not_allowed")
    await a.vms.edit(EditVm(vm="shop_db", cpu_shares=100))

    descriptor = "name: new\ncpuunits: 400\nsata0: local:vm-1-disk-0"
    for project, losses in (("default", 0), ("shop", 1)):
        plan = await a.foreign_imports.plan(PlanImport(project=project, descriptor=descriptor))
        assert sum("400 CPU shares" in one for one in plan["not_carried_over"]) == losses
