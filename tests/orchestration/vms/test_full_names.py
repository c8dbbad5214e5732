"""Two projects with the same names and the same content, on two nodes."""

import pytest

from novacron.orchestration.backups.records import SCHEDULES
from novacron.orchestration.backups.requests import RestoreBackup, SetBackupSchedule
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm, OfVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.nics import find_nic
from novacron.orchestration.networks.requests import AddFirewallRule
from novacron.orchestration.projects.requests import CreateProject, EditProject
from novacron.orchestration.storage.requests import CloneVm
from novacron.vm.cloud_init.seed import seed_files
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError, VmUnavailableError
from novacron.vm.storage.images.names import content_reference
from novacron.vm.versions import check_receiver
from tests.orchestration.backups.conftest import members as members
from tests.orchestration.backups.nodes import back_up, listed
from tests.orchestration.networks.reserving import add_network, add_vm
from tests.orchestration.qemu_host import MIB, create, do, ended, submit, until
from tests.orchestration.storage.images.conftest import imported
from tests.vm_names import id_of, vm_named

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_kernel(monkeypatch):
    async def sync(self):
        pass

    monkeypatch.setattr(HostNetworks, "sync", sync)


async def add_projects(parts):
    for name in ("shop", "blog"):
        await parts.projects.create(CreateProject(name=name, allows=("user-network",)))


def image_names(parts):
    return sorted(one.name for one in parts.inventory.images.values())


def kernel_of(parts, name):
    return parts.inventory.images[vm_named(parts.inventory, name).kernel].name


async def test_equal_content_is_a_separate_image_in_each_project(members):
    a, b = (one.parts for one in members)
    await add_projects(a)
    for name in ("shop_web", "blog_web"):
        sha256 = (await imported(a, name, kind="boot"))["sha256"]
    await imported(b, "web", kind="boot")
    assert [a.images.view(f"{one}_{sha256}")["project"] for one in ("shop", "blog")] == [
        "shop",
        "blog",
    ]
    with pytest.raises(VmNotFoundError):
        a.images.view(sha256)

    # Node b has the content already, but only as an image of another project.
    await until(lambda: len(b.image_locator.copies()) == 3)
    request = CreateVm(name="shop_web", kernel="shop_web", memory_bytes=64 * MIB, start=False)
    [source] = (await b.fetcher.locate(request)).sources
    await b.fetcher.fetch(source, "test")
    await ended(
        b, await submit(b, request.model_copy(update={"kernel": content_reference(source.image)}))
    )
    await create(a, "blog_web", kernel="blog_web", start=False)
    await do(a, a.migration.migrate, MigrateVm(vm="blog_web", to="b"))
    assert image_names(b) == ["blog_web", "shop_web", "web"]
    assert [kernel_of(b, one) for one in ("shop_web", "blog_web")] == ["shop_web", "blog_web"]
    await b.images.delete("web")

    await imported(b, "setup", kind="iso")
    await imported(a, "shop_setup", kind="iso")
    await create(a, "shop_db", iso="shop_setup", replicate_seconds=3600)
    await until(lambda: "shop_setup" in image_names(b))
    await until(lambda: b.replica_index.users(b.inventory.image("shop_setup")))
    await b.images.delete("setup")

    vm = vm_named(b.inventory, "shop_web")
    assert b'"local-hostname": "web"' in seed_files(vm)["meta-data"]
    assert (await b.vms.view(id_of(b, "shop_web")))["project"] == "shop"
    with pytest.raises(VmUnavailableError, match="spec version 7 for a project"):
        check_receiver(vm, 6, "cannot migrate", "c")


async def test_what_a_vm_names_stays_within_its_project(members):
    node, a = members[0], members[0].parts
    await add_projects(a)
    for number, name in enumerate(("net", "shop_net", "blog_net")):
        network = await add_network(node, name, f"10.{number}.0.0/24", default=True)
    assert (network["project"], network["domain"]) == ("blog", "net.internal")
    with pytest.raises(VmConflictError, match="of a network of another project"):
        await add_network(node, "blog_other", "10.1.0.0/24")
    await imported(a, "shop_linux", kind="boot")
    for name in ("db", "blog_db", "shop_db"):
        db = await create(a, name, start=False)
        assert db.nics[0].network == name.replace("db", "net"), "each has its own default"
    web = await add_vm(
        node, "shop_web", network="shop_net", kernel="shop_linux", near=["shop_db"], tags=["prod"]
    )
    assert find_nic(web, "net") == web.nics[0]
    with pytest.raises(VmInvalidError, match="only within a project"):
        await a.vms.edit(EditVm(vm="shop_web", away_from=["blog_db"]))

    async def allow(peer):
        view = await a.firewalls.add_rule(AddFirewallRule(vm="shop_web", traffic="tcp", peer=peer))
        return view["rules"][-1]["peer"]

    assert [await allow("db"), await allow("network:net")] == ["shop_db", "network:shop_net"]
    for peer in ("blog_db", "blog_missing", "default_db", "network:blog_net"):
        with pytest.raises(VmInvalidError, match="not in the project shop"):
            await allow(peer)
    with pytest.raises(VmNotFoundError):
        await allow(vm_named(a.inventory, "blog_db").id)

    def named(name):
        vm = vm_named(a.inventory, name)
        return vm.nics[0].network, vm.firewall.rules[1].peer_network, vm.near, kernel_of(a, name)

    # The archive says shop, and the caller decides.
    archive = b"".join([chunk async for chunk in a.exports.send(id_of(a, "shop_web"), "test")])

    async def chunks():
        yield archive

    await ended(a, await a.imports.receive("", 0, "test", chunks()))
    assert named("web") == ("net", "net", ("db",), "linux")
    await ended(a, await a.imports.receive("", 0, "test", chunks(), project="blog"))
    assert named("blog_web") == ("blog_net", "blog_net", ("blog_db",), "blog_linux")

    await back_up(a, "shop_web")
    assert [one["vm"] for one in await listed(a, "shop_web")] == ["shop_web"]
    assert await listed(a, "blog_web") == [], "a copy inherits no backups of another project"
    await do(a, a.vms.delete, DeleteVm(vm="blog_web"))
    await a.projects.edit(EditProject(project="blog", networks=["shop_net"]))
    request = RestoreBackup(target="vault", source="shop_web", project="blog")
    await do(a, a.backups.restores.restore, request)
    assert named("blog_web") == ("shop_net", "shop_net", ("blog_db",), "blog_linux")
    await a.projects.edit(EditProject(project="blog", images=["shop_linux"]))
    await do(a, a.clones.clone, CloneVm(vm="shop_web", name="blog_copy"))
    assert vm_named(a.inventory, "blog_copy").near == ("blog_db",)

    fields = {"target": "vault", "at": "02:00"}
    await a.backups.schedules.set(SetBackupSchedule(name="shop_daily", tags=["prod"], **fields))
    await a.backups.schedules.set(SetBackupSchedule(name="daily", all=True, **fields))
    with pytest.raises(VmNotFoundError):
        await a.backups.schedules.set(SetBackupSchedule(name="shop_one", vms=["db"], **fields))
    schedules, vms = a.context.cluster.view(SCHEDULES), a.inventory.vms.values()
    covered = {
        name: {vm.name for vm in vms if one.covers(vm.id, vm.name, vm.tags)}
        for name, one in schedules.items()
    }
    assert covered == {"shop_daily": {"shop_web"}, "daily": {vm.name for vm in vms}}

    # A reference does not follow its VM to another project, and does not reveal the new name.
    await a.vms.edit(EditVm(vm="shop_db", name="blog_secret"))
    web = vm_named(a.inventory, "shop_web")
    assert (web.near, web.related_ids) == (("shop_db",), {})
    for_members = await a.firewalls.read(OfVm(vm="shop_web"), lambda name: name.startswith("shop_"))
    assert "secret" not in str(for_members)
