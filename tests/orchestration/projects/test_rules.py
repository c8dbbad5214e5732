"""What a project allows its VMs and images."""

from typing import get_args

import pytest

from novacron.cli.projects import HOST_ACCESS
from novacron.orchestration.availability.replication.requests import CloneReplica
from novacron.orchestration.checks.doctor.projects import project_checks
from novacron.orchestration.frame.records.projects import PROJECTS, HostAccess, Project
from novacron.orchestration.frame.requests import DeleteVm, EditVm
from novacron.orchestration.imports.requests import PlanImport
from novacron.orchestration.networks.requests import AddNic, EditNic, OfNic
from novacron.orchestration.nodes import own
from novacron.orchestration.projects.core import (
    Use,
    check_needs,
    needs_of,
    permitting,
    use_in_trash,
    use_of,
    use_of_spec,
)
from novacron.orchestration.projects.requests import CreateProject, EditProject
from novacron.orchestration.storage.images.requests import ImportImage
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    MoveDisk,
    RestoreSnapshot,
    RestoreTrashEntry,
    TakeSnapshot,
)
from novacron.orchestration.vms.trash.entries import displaced_state
from novacron.vm.errors import ProjectRuleError
from novacron.vm.spec import Disk, Displaced, Nic, Publish, Vm
from novacron.vm.versions import PROJECTS_SPEC_VERSION
from tests.orchestration.networks.reserving import add_network
from tests.orchestration.projects.shop import add_project, edit_project, new_vm, refused
from tests.orchestration.qemu_host import MIB, bring, create, do, submit, until
from tests.orchestration.replicas import next_round
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.vm_names import id_of

NOT_ALLOWED = "project.not_allowed"
OWN = {"kind": "private", "network": "shop_net"}


def nic(**fields):
    return {"nics": (Nic(**{"mac": "52:54:00:00:00:01", "host_loopback": False} | fields),)}


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        (nic(), "--allow user-network"),
        (nic(host_loopback=True), "--allow user-network,loopback"),
        (nic(kind="bridge", bridge="br0"), "--allow bridges"),
        (nic(kind="lan", network="shop_lan"), "--networks shop_lan"),
        (nic(kind="private", network="blog_net"), "--networks blog_net"),
        (nic(**OWN, anti_spoofing=False), "--allow spoofing"),
        (nic(**OWN, publish=(Publish(host_port=80, guest_port=80),)), "--allow ports"),
        ({"pci_devices": ("gpu",)}, "--allow pci"),
        ({"cpu_model": "Host"}, "--allow host-cpu"),
        ({"cpu_model": "Haswell,vmx=on"}, "--allow host-cpu"),
        ({"pool": "fast"}, "--pools local,fast"),
    ],
)
def test_a_refusal_says_what_would_permit_the_setting(settings, options):
    project = Project(created_at=0, pools=("local",))
    plain = Vm(name="shop_web", memory_bytes=MIB, cpu_model="Haswell,-vmx", **nic(**OWN))
    check_needs("shop", project, needs_of(plain), "")
    needs = [*needs_of(plain.model_copy(update=settings))]
    with pytest.raises(ProjectRuleError) as refusal:
        check_needs("shop", project, needs, "")
    assert refusal.value.remedy.endswith(f"novacron project edit shop {options}")
    check_needs("shop", permitting(project, needs), needs, "")


def test_a_negative_figure_makes_no_room():
    disk = Disk(name="root", file="", size_bytes=-MIB, slot=10)
    vm = Vm(name="shop_web", cpus=-9, memory_bytes=-MIB, disks=(disk,))
    assert use_of(vm) == use_of_spec(vm.model_dump(mode="json")) == Use(vms=1)


def with_trash(present, *entries):
    """Return a VM with disks of these sizes in MiB, and entries given as reason, scope and sizes.

    The keys of the sizes are ids: ``data`` and ``data#2`` are two disks of the same name.
    """

    def with_disks(sizes):
        disks = [
            Disk(id=id, name=id.partition("#")[0], file="", size_bytes=size * MIB, slot=10)
            for id, size in sizes.items()
        ]
        return Vm(name="shop_web", memory_bytes=MIB).model_copy(update={"disks": tuple(disks)})

    snapshots = tuple(
        displaced_state(
            with_disks(sizes), str(at), Displaced(reason=reason, scope=scope, expires_at=0)
        )
        for at, (reason, scope, sizes) in enumerate(entries)
    )
    return with_disks(present).model_copy(update={"snapshots": snapshots})


@pytest.mark.parametrize(
    ("entries", "charged"),
    [
        ([("restore", "state", {"root": 2})], 2),
        ([("restore", "state", {"root": 5})], 5),
        ([("restore", "state", {"root": 2, "data": 7})] * 2, 9),
        ([("restore", "state", {"root": 2, f"data#{n}": 7}) for n in range(3)], 23),
        ([("restore", "state", {"root#2": 2})], 2),
        ([("restore", "state", {"root#2": 1}), ("restore", "state", {"root#3": 5})], 6),
        ([("restore", "state", {"root": 5}), ("restore", "state", {"root#2": 5})], 5),
        ([("restore", "state", {"data": 7}), ("disk-remove", "disk", {"data#2": 7})], 9),
        ([("disk-remove", "disk", {"root#2": 2})], 4),
    ],
)
def test_each_disk_counts_once_and_covers_one_replaced_namesake(entries, charged):
    vm = with_trash({"root": 2}, *entries)
    assert use_of(vm) == use_of_spec(vm.model_dump(mode="json")) == Use(1, 1, MIB, charged * MIB)
    for more in ({"root": 5}, {"root": 2, "data#new": 1}):
        assert use_of(with_trash(more, *entries)).disk_bytes >= charged * MIB


def test_only_what_a_fail_over_has_left_behind_is_free():
    left, deleted = ("fail-over", "state", {"root": 2}), ("disk-remove", "state", {"root#2": 3})
    assert use_in_trash(with_trash({}, ("restore", "state", {"root": 2}), left)) == Use()
    assert use_in_trash(with_trash({}, left, deleted)).disk_bytes == 5 * MIB


def test_the_command_knows_every_permission():
    assert get_args(HostAccess) == HOST_ACCESS


@pytest.mark.slow
async def test_every_way_in_is_checked_for_what_is_new(members, a):
    await add_network(members[0], "office")
    await add_network(members[0], "backend", "10.21.0.0/24")
    await add_project(a, pools=["Team"], networks=["default_Office"])
    await add_project(a, name="lab")
    assert (await create(a, "lab_web", start=False)).nics == ()
    descriptor = "name: db\nsata0: local:vm-1-disk-0\nnet0: virtio=52:54:00:00:00:09,bridge=vmbr0"
    plan = await a.foreign_imports.plan(PlanImport(project="lab", descriptor=descriptor))
    assert plan["nics"] == []
    assert not a.network_topology.may_reach_hosts("lab_web")
    assert a.network_topology.may_reach_hosts("web")
    await edit_project(a, name="lab", vms=1)
    assert "1 VM" in await refused(a, a.vm_creation.placement(new_vm("lab_db")))
    request = await a.request_resolver.for_this_node(new_vm("shop_web"), is_placed=True)
    assert [one.network for one in request.nics] == ["office"]
    await create(a, "shop_web", start=False, pool="team")
    await create(a, "plain", start=False, pool="team")
    export = b"".join([chunk async for chunk in a.exports.send(id_of(a, "plain"), "test")])
    await until(lambda: not a.tasks.list("active"), "the export's clean-up")
    url = "http://127.0.0.1:9/disk.qcow2"

    def create_with(**settings):
        return submit(a, new_vm("shop_db", pool="team", **settings))

    for call, subject in (
        (submit(a, new_vm("shop_db")), "the pool local"),
        (a.vm_creation.placement(new_vm("shop_db")), "the pool local"),
        (
            a.vm_creation.placement(new_vm("shop_db", nics=[{"network": "backend"}])),
            "network backend",
        ),
        (create_with(bridge="br0"), "the host bridge br0"),
        (create_with(nics=[{"network": "user"}], host_loopback=True), "the host's loopback"),
        (create_with(pci_devices=["gpu"]), "the PCI device gpu"),
        (a.vms.edit(EditVm(vm="shop_web", pci_devices=["gpu"])), "the PCI device gpu"),
        (a.disks.add(AddDisk(vm="shop_web", name="b", size_bytes=MIB, pool="local"), ""), "pool"),
        (a.disk_moves.move(MoveDisk(vm="shop_web", disk="root", pool="local"), "test"), "pool"),
        (a.images.receive("shop_iso", "iso", "", 0, "", "test", parts_of(b"")), "the pool local"),
        (a.images.fetch(ImportImage(url=url, name="shop_os", pool="team"), "test"), "downloads"),
        (a.nics.add(AddNic(vm="shop_web", network="backend"), "test"), "the network backend"),
        (a.nics.add(AddNic(vm="shop_web", network="user"), "test"), "the user network"),
        (a.nics.edit(EditNic(vm="shop_web", nic="office", anti_spoofing=False)), "anti-spoofing"),
        (a.vms.edit(EditVm(vm="plain", name="shop_plain")), "the user network"),
        (a.clones.clone(CloneVm(vm="plain", name="shop_copy"), "test"), "the user network"),
        (a.imports.receive("shop_in", len(export), "", parts_of(export), "team"), "user network"),
    ):
        assert subject in await refused(a, call, NOT_ALLOWED)

    # A VM keeps what it has, but no snapshot brings it back.
    await edit_project(a, allows=["user-network"])
    assert a.network_topology.may_reach_hosts("shop_web")
    added = await do(a, a.nics.add, AddNic(vm="shop_web", network="user"))
    call = a.vms.edit(EditVm(vm="shop_web", host_loopback=True))
    assert "the host's loopback" in await refused(a, call, NOT_ALLOWED)
    await do(a, a.snapshots.create, TakeSnapshot(vm="shop_web", name="open"))
    await edit_project(a, allows=[], networks=[], pools=["local"])
    await a.vms.edit(EditVm(vm="shop_web", cpus=2))
    await do(a, a.nics.remove, OfNic(vm="shop_web", nic=added["nic"]["mac"]))
    call = a.snapshots.restore(RestoreSnapshot(vm="shop_web", snapshot="open"), "test")
    assert "the user network" in await refused(a, call, NOT_ALLOWED)


@pytest.mark.slow
async def test_older_nodes_and_lost_projects_are_named(a, b, monkeypatch):
    async def finding():
        return await project_checks(a.node["projects"].loaded, a.context.cluster)["projects"]()

    assert project_checks(a.node["projects"].loaded, a.context.cluster) == {}
    await add_project(a)
    await create(a, "shop_web", start=False)
    assert (await finding()).status == "ok"
    await (await a.context.cluster.start()).update(PROJECTS, "shop", lambda _: None)
    assert (await finding()).commands == ("novacron project create shop",)
    await a.vms.edit(EditVm(vm="shop_web", description="takes nothing more"))

    monkeypatch.setattr(own, "SPEC_VERSION", PROJECTS_SPEC_VERSION - 1)
    await a.neighbours.query_all()
    assert "the release on b has no projects" in (await finding()).summary
    for call in (
        a.projects.create(CreateProject(name="lab")),
        a.projects.edit(EditProject(project="default", vms=1)),
    ):
        assert "the release on b" in await refused(a, call, "vm.conflict")


async def test_a_vm_keeps_its_identity_and_queues_in_another_project(a):
    await add_project(a, allows=("user-network",))
    await create(a, "web", start=False, vmgenid=True, uuid="7b1f0c5e-2a41-4d6b-9c33-0e5d8a6f1b20")
    await a.vms.edit(EditVm(vm="web", nic_queues=1))
    before = await a.vms.view(id_of(a, "web"))
    await a.vms.edit(EditVm(vm="web", name="shop_web"))
    after = await a.vms.view(id_of(a, "shop_web"))
    for key in ("uuid", "guest_uuid", "generation_id", "nic_queues"):
        assert before[key]
        assert after[key] == before[key]


@pytest.mark.slow
async def test_a_replica_is_cloned_only_into_a_project_that_may_use_its_kernel(a, b, tmp_path):
    await add_project(a, b, allows=("user-network",))
    (kernel := tmp_path / "kernel").write_bytes(b"k" * 4096)
    await bring(a, "linux", kernel)
    await create(a, "db", start=False, kernel="linux", replicate_seconds=3600)
    await next_round(a)
    call = b.replicas.clone(CloneReplica(replica="db", name="shop_db"), "test")
    assert "the image linux" in await refused(b, call, NOT_ALLOWED)


async def test_a_vm_leaves_the_trash_without_ports_that_its_project_no_longer_allows(a):
    await add_project(a, allows=("user-network", "ports"))
    await create(a, "shop_web", start=False, publish=[{"host_port": 18080, "guest_port": 80}])
    [entry] = (await do(a, a.vms.delete, DeleteVm(vm="shop_web", trash=True)))["trash"]
    await edit_project(a, allows=("user-network",))
    result = await do(a, a.trash.restore, RestoreTrashEntry(entry=entry["id"], name="web"))
    assert "allows no published ports; no longer published: 127.0.0.1:18080" in result["warning"]
    assert a.inventory.get(result["id"]).published_ports() == []
