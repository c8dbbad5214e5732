"""What an operator does after a kill, and what has to hold then."""

from __future__ import annotations

import tempfile
from pathlib import Path

from novacron.orchestration.frame.requests import StopVm
from novacron.orchestration.storage.requests import OfTrashEntry, RestoreTrashEntry
from novacron.vm.devices.registry import writable_disks
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.lvm.index import is_disk
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES
from novacron.vm.storage.lvm.sizes import lv_bytes
from tests.model.disk_bytes import Reader, content_of
from tests.model.kills.changes import VARIABLES, State, driver_of, idle
from tests.orchestration.qemu_host import do, until
from tests.orchestration.storage.lvm.nodes import POOL
from tests.vm.storage.lvm.lun_reader import LunReader
from tests.vm.storage.lvm.service.hosts import San


async def recover(parts, san: San) -> tuple[State, list[str]]:
    """Return what the node has in the end, and the kinds of findings that needed a repair."""
    await idle(parts)
    await until(
        lambda: {vm["state"] for vm in parts.vms.list()} <= {"running", "stopped"}, "a steady state"
    )
    findings = (await parts.pool_service.check(POOL))["findings"]
    if findings:
        await parts.pool_service.check(POOL, repair=True)
        await idle(parts)
        await _require_clean(parts)
    for vm in parts.vms.list():
        if vm["state"] != "stopped":
            await do(parts, parts.commands.stop, StopVm(vm=vm["name"], force=True))
    for entry in parts.trash_store.entries():
        if entry.folder is not None and not await _restore_if_web(parts, entry):
            await do(parts, parts.trash.purge, OfTrashEntry(entry=entry.id))
        await idle(parts)
    await driver_of(parts).clean_up()
    await _require_clean(parts)
    lun = LunReader(san)
    _check_space(parts, lun, await parts.pool_service.describe_pool(parts.pools.get(POOL)))
    assert not lun.old_data(), f"a later volume would show old data: {lun.old_data()}"
    return _read_state(parts, lun), sorted({one["kind"] for one in findings})


async def _restore_if_web(parts, entry) -> bool:
    """Only web was ever complete. Anything else in the trash is what a repair has found."""
    if entry.vm is None or entry.vm.name != "web":
        return False
    task = await parts.trash.restore(RestoreTrashEntry(entry=entry.id, name="web"), "test")
    error = (await parts.tasks.wait_ended(task.id)).error
    # A purge that has failed may have freed the volumes. After any other change, web is missed later.
    assert not error or error["remedy"].startswith("purge the entry"), error
    return not error


async def _require_clean(parts) -> None:
    left = (await parts.pool_service.check(POOL))["findings"]
    assert not left, f"pool check still finds {left}"


def _check_space(parts, lun: LunReader, shown) -> None:
    """`pool check` has compared the VMs' directories and the images."""
    owned = [f"{area}/{id}" for id in parts.inventory.vms for area in ("machines", "records")]
    needed = {lv.name for path in ("images", *owned) for lv in lun.index.below(path).values()}
    lost = [lun.index.lvs.get(name, name) for name in lun.metadata.volumes.keys() - needed]
    assert not lost, f"space stays lost: {lost}"
    taken_bytes = sum(lv.size_bytes for lv in lun.index.lvs.values())
    assert shown["size_bytes"] - shown["free_bytes"] == taken_bytes, shown


def _read_state(parts, lun: LunReader) -> State:
    volumes = lun.index.volumes
    state: State = {"pool": lun.metadata.extent_count * EXTENT_BYTES}
    for image in parts.inventory.images.values():
        state[f"image {image.name}"] = content_of(lun.bytes_of(volumes[image_file(image)]))
    with tempfile.TemporaryDirectory() as directory:
        for name, lv in volumes.items():
            if is_disk(lv):
                Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
                Path(directory, name).symlink_to(lun.file_of(lv))
        read = Reader(lambda path: Path(directory, path)).content
        for vm in parts.inventory.vms.values():
            for disk in writable_disks(vm):
                state[f"{vm.name} {disk.name}"] = content = read(Path(disk.file))
                assert content.size_bytes == disk.size_bytes, f"{disk} has {content}"
                assert volumes[disk.file].size_bytes >= lv_bytes(disk.size_bytes), (
                    f"{disk} is short"
                )
            if vm.firmware == "uefi":
                variables = volumes[f"machines/{vm.id}/{VARIABLES}"]
                state[f"{vm.name} variables"] = content_of(lun.bytes_of(variables))
            for snapshot in (one for one in vm.snapshots if not one.holds_only_firmware()):
                [file] = snapshot.disks.values()
                place = "displaced" if snapshot.displaced else f"{vm.name}@{snapshot.name} root"
                assert place not in state, f"there is a second {place}"
                state[place] = read(Path(file))
                for file in () if snapshot.displaced else snapshot.state_files.values():
                    content = content_of(lun.bytes_of(volumes[file]))
                    state[f"{vm.name}@{snapshot.name} variables"] = content
                if snapshot.memory:
                    assert lun.extent_of(volumes[snapshot.memory])[1] == snapshot.memory_bytes
    return state
