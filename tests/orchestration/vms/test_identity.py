"""The generation ID changes exactly when a guest's time goes back or forks; its UUID is a setting."""

from unittest.mock import AsyncMock, Mock

import pytest

from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm, RestartVm
from novacron.orchestration.frame.spec_versions import SPEC_VERSION_CALL, SpecVersion
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.imports.requests import SendVm
from novacron.orchestration.nodes.vm_catalog.volume_sync import sync_with_volumes
from novacron.orchestration.scheduler.creation import _for_release
from novacron.orchestration.sites.pairing.component import SitePairing
from novacron.orchestration.sites.pairing.partner_releases import PartnerReleases
from novacron.orchestration.storage.requests import (
    CloneVm,
    RestoreSnapshot,
    RestoreTrashEntry,
)
from novacron.vm.errors import VmError, VmInvalidError
from novacron.vm.storage.images.file_streams import Upload
from novacron.vm.versions import IDENTITY_SPEC_VERSION, required_version
from tests.orchestration.availability.replication.test_mixed_releases import assume_peers
from tests.orchestration.migration.test_migrations import move
from tests.orchestration.qemu_host import (
    MIB,
    answering,
    boot,
    create,
    do,
    ended,
    failure,
    restore,
    shell,
    state,
    take,
    until,
)
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.orchestration.sites.memory_sites import memory_sites
from tests.orchestration.storage.test_archive_imports import idle, parts_of, take_in
from tests.vm.foreign.samples import pack
from tests.vm_names import id_of, vm_named

UUID = "7b1f0c5e-2a41-4d6b-9c33-0e5d8a6f1b20"
PRODUCT_UUID = "cat /sys/class/dmi/id/product_uuid"
NOTIFICATIONS = "awk '{print $1}' /sys/firmware/acpi/interrupts/gpe05"
OLD = PeerRelease("b", "b", IDENTITY_SPEC_VERSION - 1, protects_vms=True)
NEW = OLD._replace(spec_version=IDENTITY_SPEC_VERSION)


async def running_id(parts, name="web"):
    """Return the ID that QEMU has, which must be the one that is shown."""
    view = await parts.vms.view(id_of(parts, name))
    found = await parts.power.state(view["id"]).guest.execute("query-vm-generation-id")
    assert found["guid"] == view["generation_id"]
    return found["guid"]


async def export(parts):
    data = b"".join([chunk async for chunk in parts.exports.send(id_of(parts, "web"), "test")])
    await idle(parts)
    return data


async def test_a_guest_sees_its_uuid_and_is_notified_of_a_restore(host):
    async with host.running() as parts:
        await boot(parts, vmgenid=True, uuid=UUID.upper())
        assert await shell(parts, PRODUCT_UUID) == UUID
        assert (await parts.vms.view(id_of(parts, "web")))["guest_uuid"] == UUID
        await take(parts, "before")
        assert await shell(parts, NOTIFICATIONS) == "0"
        seen = {await running_id(parts)}
        for _ in range(2):
            await restore(parts, "before")
            await answering(parts)
            seen.add(await running_id(parts))
            await shell(parts, f'until [ "$({NOTIFICATIONS})" = 1 ]; do sleep 0.1; done')
        assert len(seen) == 3


async def test_a_node_finds_the_qemus_of_vms_that_share_a_uuid(host):
    async with host.running() as parts:
        # The first has the command line of earlier releases.
        first = await create(parts, "first")
        for name in ("second", "third"):
            await create(parts, name, uuid=first.id)
        pids = {vm["name"]: vm["pid"] for vm in parts.vms.list()}
    async with host.running() as parts:
        await until(lambda: all(state(parts, name)["state"] == "running" for name in pids))
        assert {vm["name"]: vm["pid"] for vm in parts.vms.list()} == pids
        for guest in parts.power.all_guests():
            assert await guest.execute("query-uuid") == {"UUID": first.id}
        await do(parts, parts.vms.delete, DeleteVm(vm="second", force=True))
        assert {vm["pid"] for vm in parts.vms.list()} == {pids["first"], pids["third"]}


async def test_restarts_and_migrations_keep_the_id(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", vmgenid=True, uuid=UUID)
        first = await running_id(a)
        await do(a, a.commands.restart, RestartVm(vm="web", force=True))
        assert await running_id(a) == first
        # The guest has the device until it restarts.
        assert (await a.vms.edit(EditVm(vm="web", vmgenid=False, uuid="")))["restart_needed"]
        await move(a, "b")
        [guest] = b.power.all_guests()
        assert await guest.execute("query-vm-generation-id") == {"guid": first}
        assert await guest.execute("query-uuid") == {"UUID": UUID}

        await do(b, b.commands.restart, RestartVm(vm="web", force=True))
        [guest] = b.power.all_guests()
        assert await guest.execute("query-uuid") == {"UUID": guest.id}
        with pytest.raises(VmError, match="not found"):
            await guest.execute("query-vm-generation-id")


async def test_restores_and_copies_get_new_ids_and_only_a_clone_a_new_uuid(host, monkeypatch):
    async with host.running() as parts:
        original, seen = await create(parts, "web", start=False), []

        async def is_new(name, uuid=original.id):
            view = await parts.vms.view(id_of(parts, name))
            assert view["generation_id"] not in (None, "", *seen)
            assert view["guest_uuid"] == (uuid or view["id"])
            seen.append(view["generation_id"])

        await parts.vms.edit(EditVm(vm="web", vmgenid=True))
        await is_new("web")
        await take(parts, "before")
        await restore(parts, "before")
        await is_new("web")

        # The ID is saved with the restored disks, before anything else can fail.
        async def fail(context, vm, target):
            await is_new("web")
            raise VmError("cannot start")

        with monkeypatch.context() as patch:
            patch.setattr(parts.restores, "_start_restored_vm", fail)
            request = RestoreSnapshot(vm="web", snapshot="before")
            error = await failure(parts, await parts.snapshots.restore(request, "test"))
        assert error["what"] == "cannot start"
        await idle(parts)
        await is_new("web")

        data = await export(parts)
        for name in ("imported", "again"):
            await ended(parts, await take_in(parts, data, name))
            await is_new(name)
        await do(parts, parts.clones.clone, CloneVm(vm="imported", name="clone"))
        await is_new("clone", uuid=None)

        deleted = await do(parts, parts.vms.delete, DeleteVm(vm="web", trash=True))
        request = RestoreTrashEntry(entry=deleted["trash"][-1]["id"], name="web")
        await do(parts, parts.trash.restore, request)
        await is_new("web")
        await restore(parts, "before")
        await is_new("web")


async def test_a_recovery_renews_the_id_only_if_its_record_has_missed_a_restore(host):
    async with host.running() as parts:
        await create(parts, "web", start=False, vmgenid=True)
        await take(parts, "before")
        record = vm_named(parts.inventory, "web")
        recovered, _ = await sync_with_volumes(parts.pools, record)
        assert recovered.generation_id == record.generation_id
        await restore(parts, "before")
        await idle(parts)
        recovered, _ = await sync_with_volumes(parts.pools, record)
        assert recovered.disks == vm_named(parts.inventory, "web").disks
        assert recovered.generation_id not in ("", record.generation_id)


async def test_a_foreign_vm_keeps_its_uuid_and_its_device_with_a_new_id(
    host, monkeypatch, tmp_path
):
    former = "0c9a7d12-55e3-4f08-b1a4-6d2e9f3c7a85"
    config = f"virtio0: local:root.raw\nsmbios1: uuid={UUID}\nvmgenid: {former}\nmemory: 64\n"
    (tmp_path / "100.conf").write_text(config)
    (tmp_path / "root.raw").write_bytes(bytes(MIB))
    package = pack([tmp_path / "100.conf", tmp_path / "root.raw"]).read_bytes()
    async with host.running() as parts:
        assume_peers(monkeypatch, parts, OLD)
        request, upload = SendVm(name="web", foreign=True), Upload(parts_of(package))
        await ended(parts, await parts.foreign_imports.receive(request, "test", upload))
        view = await parts.vms.view(id_of(parts, "web"))
        assert view["guest_uuid"] == UUID
        assert view["generation_id"] not in (None, "", former)

        assume_peers(monkeypatch, parts, NEW._replace(has_reported=False))
        (tmp_path / "100.conf").write_text("virtio0: local:root.raw\nmemory: 64\n")
        package = pack([tmp_path / "100.conf", tmp_path / "root.raw"]).read_bytes()
        request, upload = SendVm(name="db", foreign=True), Upload(parts_of(package))
        result = await ended(parts, await parts.foreign_imports.receive(request, "test", upload))
        assert any("vm edit db --vmgenid" in one for one in result["not_carried_over"])


async def test_no_vm_is_kept_from_an_older_release_unasked(host, monkeypatch):
    warnings = {}
    async with host.running() as parts:

        async def created(name, **more):
            request = CreateVm(
                name=name, memory_bytes=64 * MIB, disk_bytes=MIB, start=False, **more
            )
            started = await parts.vm_creation.create(request, "test", ANN, here=True)
            task = await parts.tasks.wait_ended(started["task"]["id"])
            if "warning" in task.result:
                warnings[name] = task.result["warning"]
            return vm_named(parts.inventory, name)

        assume_peers(monkeypatch, parts, NEW)
        assert (await created("new")).generation_id
        assert not (await created("declined", vmgenid=False)).vmgenid
        assume_peers(monkeypatch, parts, NEW._replace(has_reported=False))
        web = await created("web")
        data = await export(parts)
        # A node that is down must not cost a restored guest its UUID.
        await ended(parts, await take_in(parts, data, "restored"))
        assert vm_named(parts.inventory, "restored").uuid == web.id

        assume_peers(monkeypatch, parts, NEW, OLD)
        assert not (await created("plain")).vmgenid
        assert (await created("asked", vmgenid=True)).generation_id
        result = await ended(parts, await take_in(parts, data, "copy"))
        assert f"--uuid {web.id}" in result["warning"]
        for vm in (web, vm_named(parts.inventory, "copy")):
            assert required_version(vm) < IDENTITY_SPEC_VERSION
        assert list(warnings) == ["web"]
        assert "novacron vm edit web --vmgenid" in warnings["web"]


async def test_beside_an_older_node_a_vm_from_the_trash_keeps_its_uuid_if_that_costs_nothing(
    host, monkeypatch
):
    async with host.running() as parts:
        assume_peers(monkeypatch, parts, OLD)
        for name, vmgenid in (("new", True), ("plain", False)):
            vm = await create(parts, name, start=False, vmgenid=vmgenid)
            deleted = await do(parts, parts.vms.delete, DeleteVm(vm=name, trash=True))
            request = RestoreTrashEntry(entry=deleted["trash"][-1]["id"], name=name)
            await do(parts, parts.trash.restore, request)
            assert vm_named(parts.inventory, name).uuid == (vm.id if vmgenid else "")


@pytest.mark.parametrize(("is_starting", "answer"), [(True, None), (False, True)])
async def test_sites_are_unknown_until_a_cluster_s_records_are_loaded(is_starting, answer):
    cluster = Mock(load=AsyncMock(return_value=None), is_starting=is_starting)
    pairing = Mock(context=Mock(cluster=cluster))
    assert await SitePairing._all_support(pairing, IDENTITY_SPEC_VERSION) is answer


@pytest.mark.parametrize("vmgenid", [None, False])
def test_an_older_node_is_not_sent_the_new_fields(vmgenid):
    request = CreateVm(name="web", vmgenid=vmgenid, uuid="")
    assert _for_release(request, OLD.spec_version).model_dump(exclude_unset=True) == {"name": "web"}
    sent = _for_release(request, NEW.spec_version).model_dump(exclude_unset=True)
    assert sent.get("vmgenid") is vmgenid


async def test_a_paired_site_supports_a_version_once_all_its_nodes_have_said_so():
    async def older(caller, request: Empty):
        return SpecVersion(version=OLD.spec_version)

    async with memory_sites(["a1"], ["b1", "b2"]) as wan:
        releases = PartnerReleases(wan["a1"])
        PartnerReleases(wan["b1"])
        wan["b2"].serve(SPEC_VERSION_CALL, older)
        wan.cut()
        assert await releases.all_support(IDENTITY_SPEC_VERSION) is None
        wan.mend()
        assert await releases.all_support(IDENTITY_SPEC_VERSION) is False
        PartnerReleases(wan["b2"])
        assert await releases.all_support(IDENTITY_SPEC_VERSION)
        wan.cut()
        assert await releases.all_support(IDENTITY_SPEC_VERSION)


async def test_a_uuid_that_means_none_is_refused(host):
    async with host.running() as parts:
        with pytest.raises(VmInvalidError, match="has no UUID"):
            await create(parts, "web", uuid="FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF")
