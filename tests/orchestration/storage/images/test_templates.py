"""An image from a VM has its disk and its hardware, but nothing of its identity."""

import json
import struct
import subprocess
from types import SimpleNamespace

import pytest
import trio

from guest.build import APPEND, build
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm, StopVm
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.storage.images.records import IMAGES
from novacron.orchestration.storage.images.requests import CreateImage, RebuildVm
from novacron.orchestration.storage.requests import AddDisk
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import variables_file
from novacron.vm.devices.nic_names import udev_name
from novacron.vm.devices.nic_places import proxmox_place, with_former_places
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError
from novacron.vm.pci_layout import NicPlace, PciLayout
from novacron.vm.storage.images import trailer
from novacron.vm.uefi import keys
from novacron.vm.uefi.variable_store import Variable, read_variables, with_variables
from tests.orchestration.disk_contents import assert_clean
from tests.orchestration.qemu_host import (
    MIB,
    answering,
    bring,
    create,
    disk_path,
    do,
    ended,
    layers,
    shell,
    state,
    take,
    until,
)
from tests.orchestration.storage.images.conftest import ANN, files, imported, listed
from tests.orchestration.storage.test_snapshots import die, idle
from tests.vm.test_image_defaults import DEFAULTS
from tests.vm.uefi.test_imported import END, PCI, SCSI, node, text
from tests.vm_names import vm_named

HARDWARE = {
    "cpus": 2,
    "memory_bytes": 96 * MIB,
    "chipset": "q35",
    "firmware": "uefi",
    "secure_boot": True,
    "tpm": True,
    "clock": "local",
    "display": "vnc",
}
TOKEN = (keys.GLOBAL, "LoaderSystemToken")


async def image_of(parts, name="base", vm="web", **more):
    wanted = CreateImage(vm=vm_named(parts.inventory, vm).id, name=name, **more)
    return await do(parts, parts.templates.create, wanted)


async def from_image(parts, name, image="base", **more):
    wanted = CreateVm(**{"name": name, "image": image, "start": False, **more})
    task = (await parts.vm_creation.create(wanted, "ann", ANN, here=True))["task"]
    result = await ended(parts, SimpleNamespace(id=task["id"]))
    return vm_named(parts.inventory, name), result.get("warning", "")


def qemu_img(*arguments):
    return subprocess.check_output(["qemu-img", *arguments])


def qemu_io(parts, disk, command):
    subprocess.run(["qemu-io", "-c", command, disk_path(parts, disk)], check=True)


async def variables_of(parts, vm):
    return read_variables(await state_files.read(parts.pools, variables_file(vm)))


async def set_variables(parts, vm, more):
    store = await state_files.read(parts.pools, variables_file(vm))
    added = {name: Variable(7, bytes(28), data) for name, data in more.items()}
    content = with_variables(store, (read_variables(store) | added).items())
    await state_files.write(parts.pools, variables_file(vm), content)


def boot_entry(path, arguments=""):
    option = struct.pack("<IH", 1, len(path)) + text("linux") + path + text(arguments)
    return {(keys.GLOBAL, "Boot000A"): option, (keys.GLOBAL, "BootOrder"): b"\x0a\0"}


async def test_another_node_gives_a_new_vm_the_disk_hardware_and_keys_of_the_template(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        await imported(a, "debian", b"debian")
        devices = {"disk_bus": "sata", "nic_model": "e1000e"}
        secret = "#cloud-config\npassword: secret\n"
        web = await create(
            a, "web", image="debian", disk_bytes=512 * MIB, start=False, user_data=secret,
            **HARDWARE, **devices,
        )  # fmt: skip
        await do(a, a.disks.add, AddDisk(vm="web", name="data", size_bytes=MIB))
        layout = with_former_places(web, [proxmox_place(0, "q35")]).pci_layout
        web = await a.inventory.update(web.id, pci_layout=layout)
        qemu_io(a, web.root_disk(), "write -P 7 300M 64k")
        loader = node(4, 4, text(r"\EFI\debian\shimx64.efi")) + END
        own = {keys.PK: b"own key", TOKEN: b"of web alone", **boot_entry(PCI + SCSI + loader)}
        await set_variables(a, web, own)

        warning = (await image_of(a))["warning"]
        for part in ("only the disk root, and not data", "empty TPM", "copy of the VM's user data"):
            assert part in warning
        assert "power cut" not in warning
        await do(a, a.vms.delete, DeleteVm(vm="web"))
        await a.images.delete("debian")
        [file] = files(a)
        info = json.loads(qemu_img("info", "--output=json", file))
        assert "backing-filename" not in info
        assert file.stat().st_size < 2 * MIB
        assert b"of web alone" not in file.read_bytes()
        await until(lambda: b.image_locator.cluster.view(IMAGES))
        shown = (await listed(b))["base"]
        assert shown["source"] == "VM web, disk root"
        assert shown["defaults"].items() >= (HARDWARE | devices).items()

        new, warning = await from_image(b, "new")
        assert "was set up" not in warning
        assert b.inventory.image("base").defaults == a.inventory.image("base").defaults
        assert new.model_dump(include=set(HARDWARE)) == HARDWARE
        assert (new.root_disk().bus, new.nics[0].model) == ("sata", "e1000e")
        assert udev_name(new, new.nics[0]) == "enp6s18"
        assert (new.user_data, new.uuid, new.instance_id) == ("", "", None)
        assert new.nics[0].mac != web.nics[0].mac
        qemu_io(b, new.root_disk(), "read -P 7 300M 64k")
        qemu_io(b, new.root_disk(), "read -P 0x64 0 1")
        variables = await variables_of(b, new)
        assert variables[keys.PK].data == b"own key"
        assert {name: variables[name].data for name in boot_entry(loader)} == boot_entry(loader)
        assert TOKEN not in variables

        plain, warning = await from_image(b, "plain", secure_boot=False, tpm=False, cpus=1)
        assert (plain.secure_boot, plain.tpm, plain.cpus, plain.firmware) == (
            False,
            False,
            1,
            "uefi",
        )
        assert "was set up with --secure-boot, --tpm" in warning
        assert keys.PK not in await variables_of(b, plain)
        for parts in a, b:
            await assert_clean(parts)


async def test_images_of_one_disk_keep_their_own_hardware_also_without_a_quorum(open_site):
    async with open_site() as site:
        a, b = await site.start("a", quorum=False), await site.start("b", quorum=False)
        web = await create(a, "web", start=False)
        await take(a, "small")
        await a.vms.edit(EditVm(vm=web.id, cpus=2), "test")
        await image_of(a, "large", pool="team")
        await image_of(a, "small", snapshot="small")
        assert a.inventory.image("small").source == "VM web, snapshot small"
        for name, cpus in (("small", 1), ("large", 2)):
            vm, _ = await from_image(b, name, image=name)
            assert (vm.cpus, vm.memory_bytes) == (cpus, 64 * MIB)


async def test_a_rebuild_takes_the_boot_entries_and_refuses_the_other_firmware(host):
    async with host.running() as parts:
        web = await create(parts, "web", start=False, firmware="uefi", disk_bus="sata")
        entry = boot_entry(node(4, 4, text(r"\linux")) + END)
        await set_variables(parts, web, entry)
        await image_of(parts)
        old = await create(parts, "old", start=False)
        with pytest.raises(VmConflictError, match="boots with UEFI, and the VM has BIOS"):
            await parts.rebuilds.rebuild(RebuildVm(vm=old.id, image="base"), "test")
        new = await create(parts, "new", start=False, firmware="uefi")
        result = await do(parts, parts.rebuilds.rebuild, RebuildVm(vm=new.id, image="base"))
        assert "was set up with --disk-bus sata" in result["warning"]
        assert entry.keys() <= (await variables_of(parts, new)).keys()


async def test_what_cannot_work_is_refused_before_the_copy(host, monkeypatch):
    async with host.running() as parts:
        await create(parts, "web", start=False)
        await image_of(parts)
        with pytest.raises(VmConflictError, match="image base already exists"):
            await image_of(parts, "BASE")
        with pytest.raises(VmNotFoundError, match="no disk data"):
            await image_of(parts, "other", disk="data")
        with pytest.raises(VmNotFoundError, match="snapshot"):
            await image_of(parts, "other", snapshot="none")
        older = PeerRelease("b", "b", 12, protects_vms=True, has_reported=True)
        monkeypatch.setattr(parts.admission.releases, "_peers", lambda: [older])
        with pytest.raises(VmUnavailableError, match="older release"):
            await image_of(parts, "other")
        assert [task["kind"] for task in parts.tasks.list()].count("image.create") == 1


@pytest.mark.parametrize(
    ("changes", "nic_path", "why"),
    [
        ({"firmware": "bios"}, ((3, 0),), "Secure Boot requires UEFI"),
        ({}, (), "no such address"),
        ({}, ((99, 0),), "no such address"),
    ],
)
async def test_an_upload_with_impossible_hardware_is_refused(
    host, tmp_path, changes, nic_path, why
):
    qemu_img("create", "-f", "qcow2", path := tmp_path / "disk", "1M")
    layout = PciLayout(chipset="i440fx", nics=[NicPlace(number=0, path=nic_path)])
    defaults = DEFAULTS.model_copy(update=changes)
    trailer.append(path, trailer.Trailer(source="VM a", defaults=defaults, pci_layout=layout), b"")
    qemu_img("check", path)
    async with host.running() as parts:
        with pytest.raises(AssertionError, match=why):
            await bring(parts, "forged", path, "disk")
        assert not [*parts.inventory.images, *files(parts)]


async def test_a_cancelled_task_leaves_no_file_and_no_overlay(host, monkeypatch):
    async with host.running() as parts:
        web, copied = await create(parts, "web"), trio.Event()

        async def hang(vm):
            copied.set()
            await trio.sleep_forever()

        with monkeypatch.context() as patched:
            patched.setattr(parts.overlays.shared, "confirm_read", hang)
            task = await parts.templates.create(CreateImage(vm=web.id, name="base"), "test")
            await copied.wait()
            await parts.tasks.cancel(task.id)
            assert (await parts.tasks.wait_ended(task.id)).state == "cancelled"
        await until(lambda: layers(parts) == ["root"], "the merge")
        assert not [*parts.pools.get("local").new_temp_path().parent.iterdir(), *files(parts)]
        assert state(parts, "web")["state"] == "running"
        assert "as after a power cut" in (await image_of(parts))["warning"]
        await assert_clean(parts)


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["transaction", "block-commit"])
async def test_a_node_that_is_killed_meanwhile_ends_with_one_image(host, moment):
    async with host.running() as parts:
        web = await create(parts, "web")
    wanted = {"name": "base", "snapshot": None, "disk": None, "pool": "local"}
    die(host, "image.create", moment, id=web.id, vm=web.id, **wanted)
    async with host.running() as parts:
        await idle(parts)
        await until(lambda: layers(parts) == ["root"], "the merge")
        assert [file.stem for file in files(parts)] == [parts.inventory.image("base").id]
        assert state(parts, "web")["state"] == "running"
        await assert_clean(parts)


@pytest.mark.slow
@pytest.mark.usefixtures("real_firmware")
async def test_a_guest_without_a_fallback_loader_boots_from_a_running_template(host, tmp_path):
    (tmp_path / "esp").mkdir()
    for name, path in zip(
        ("linux", "initrd"), await trio.to_thread.run_sync(build, print), strict=True
    ):
        (tmp_path / "esp" / name).write_bytes(path.read_bytes())
    qemu_img("convert", "-O", "qcow2", f"fat:{tmp_path}/esp", tmp_path / "disk")
    partition = node(4, 1, struct.pack("<IQQI12xBB", 1, 63, 1032129, 0xBE1AFDFA, 1, 1))
    entry = boot_entry(partition + node(4, 4, text(r"\linux")) + END, rf"initrd=\initrd {APPEND}")
    # Behind the files of the partition.
    dd = "dd bs=512 count=1 conv=sync,fsync"
    async with host.running() as parts:
        await bring(parts, "installed", tmp_path / "disk", "disk")
        hardware = {"firmware": "uefi", "chipset": "q35", "memory_bytes": 384 * MIB, "cpus": 1}
        web = await create(
            parts, "web", image="installed", disk_bytes=None, start=False, **hardware
        )
        await set_variables(parts, web, entry)
        await parts.power.start(web)
        await answering(parts)
        await shell(parts, f"echo written by web | {dd} of=/dev/vda seek=900000")
        uuid = await shell(parts, "cat /sys/class/dmi/id/product_uuid")
        await image_of(parts)
        assert layers(parts) == ["root"]
        await do(parts, parts.commands.stop, StopVm(vm=web.id, force=True))

        new, _ = await from_image(parts, "new", start=True)
        await answering(parts, "new")
        read = await shell(parts, "dd if=/dev/vda bs=512 count=1 skip=900000 | head -n 1", "new")
        assert read == "written by web"
        assert await shell(parts, "cat /sys/class/dmi/id/product_uuid", "new") == new.id != uuid
