"""Creates a VM's files from the members of an archive, a backup or another site's copy."""

from __future__ import annotations

import contextlib
import re
import uuid
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Literal

import trio

from novacron.record import Record
from novacron.vm.archive.members import (
    BOOT_PARTS,
    ImageOrigin,
    disk_member_name,
    iso_member_name,
    media_member_names,
    portable_spec,
    vm_import_error,
)
from novacron.vm.cloud_init.seed import instance_id
from novacron.vm.devices import registry
from novacron.vm.devices.cdrom import CDROM_SLOTS, with_iso
from novacron.vm.errors import VmError
from novacron.vm.pool_layout import Part, PoolChoice, PoolLayout
from novacron.vm.settings import FULL_NAME_PATTERN, UUID_PATTERN
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.drivers import driver_for, pool_driver
from novacron.vm.storage.files import changing, remove_directory_tree
from novacron.vm.storage.images import store
from novacron.vm.storage.images.inspection import inspect
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools


class UnpackedVm(Record):
    vm: Vm  # under its new id, with its files in place
    images: tuple[
        Image, ...
    ]  # the VM's ISOs, kernel and initrd, not yet registered; a name may be empty


class Contents(Record):
    """What an archive or a backup holds, by member name."""

    vm: Vm
    sizes: Mapping[str, int]
    sums: Mapping[str, str]  # at least of the ISOs, kernel and initrd
    origins: Mapping[str, ImageOrigin]
    shared_until: float  # see ``Vm.ancestors``


async def choose_pools(
    pools: Pools, pool: Pool | PoolChoice, contents: Contents, what: str, most_bytes: int
) -> PoolLayout:
    """Return where *contents* go, once there is space for them. Raises VmError."""
    parts = {member: Part(member, "", size) for member, size in contents.sizes.items()}
    for member in media_member_names(contents.vm):
        origin = contents.origins.get(member, ImageOrigin())
        parts[member] = Part(f"image {origin.name}", origin.pool, contents.sizes[member])
    for disk in registry.writable_disks(contents.vm):
        member = disk_member_name(disk)
        parts[member] = Part(
            f"disk {disk.name}", disk.pool, contents.sizes[member], disk.size_bytes
        )
    choice = pool if isinstance(pool, PoolChoice) else PoolChoice(pool)
    return await choice.choose(pools, contents.vm.pool, parts, what, most_bytes)


async def install(
    pools: Pools,
    layout: PoolLayout,
    id: str,
    name: str,
    contents: Contents,
    adapt: Callable[[Vm], Awaitable[Vm]],
    extract: Callable[[Mapping[str, Path]], Awaitable[None]],
    media_id: str = "",
) -> UnpackedVm:
    """Create the VM *id* from the source *name*; *extract* writes each member to its path.

    *media_id* takes the place of *id* in the ids of its images, if the VM may have been here before.
    """
    vm, media = relocate_vm(contents, layout, id, name, media_id or id)
    vm = await adapt(vm)
    async with contextlib.AsyncExitStack() as stack:
        temp_dirs = {}
        for pool in layout.all():
            await stack.enter_async_context(changing(pools, pool))
            temp_dir = temp_dirs[pool.name] = pool.new_temp_path()
            await trio.to_thread.run_sync(temp_dir.mkdir, 0o700)
            stack.push_async_callback(remove_directory_tree, temp_dir)
        paths = {one: temp_dirs[layout.pool_of(one).name] / one for one in contents.sizes}
        await extract(paths)
        vm = await _with_checked_disks(vm, paths, name)
        await _create_device_files(pools, vm, contents)
        written = {disk_member_name(disk): disk.file for disk in registry.writable_disks(vm)}
        written |= {file.name: file.file for file in registry.state_files(vm)}
        files = written | {member: store.image_file(one) for member, one in media.items()}
        for member in files.keys() & paths.keys():
            driver, is_written = pool_driver(pools, layout.pool_of(member)), member in written
            await driver.publish(paths[member], files[member], written=is_written, replace=True)
        return UnpackedVm(vm, tuple(media.values()))


async def remove_unpacked(pools: Pools, pool: Pool, id: str) -> None:
    """Delete the files of a complete or partial :func:`install`."""
    await driver_for(pools, pool.name).delete_vm(id)
    for use in (*BOOT_PARTS, *(f"ide{slot}" for slot in CDROM_SLOTS)):
        await pool_driver(pools, pool).delete_image(_image_id(id, use))


def relocate_vm(
    contents: Contents, layout: PoolLayout, id: str, name: str, media_id: str
) -> tuple[Vm, dict[str, Image]]:
    """Return the archived VM as *id*, and its images by member, all with new file names."""
    original = contents.vm

    def make_image_record(member: str, use: str, kind: Literal["iso", "boot"]) -> Image:
        size_bytes = contents.sizes[member]
        former = contents.origins.get(member, ImageOrigin()).name
        return Image(
            id=_image_id(media_id, use),
            name=former if re.fullmatch(FULL_NAME_PATTERN, former) else "",
            kind=kind,
            pool=layout.pool_of(member).name,
            file=f"{_image_id(media_id, use)}.{kind}",
            format="raw",
            sha256=contents.sums[member],
            size_bytes=size_bytes,
            file_bytes=size_bytes,
            source=name,
        )

    media = {
        part: make_image_record(part, part, "boot")
        for part in BOOT_PARTS
        if getattr(original, part)
    }
    changes: dict[str, Any] = {part: one.id for part, one in media.items()}
    disks = []
    for disk in original.disks:
        if disk in registry.cdrom_drives(original):
            iso = media[iso_member_name(disk)] = make_image_record(
                iso_member_name(disk), f"ide{disk.slot}", "iso"
            )
            disks.append(with_iso(disk, iso))
            continue
        pool = layout.pool_of(disk_member_name(disk))
        if (copy := registry.drive_of(disk).spec_for_vm_copy(id, pool.name)) is not None:
            # A crafted archive could otherwise have QEMU read the backup of any VM.
            disks.append(copy.model_copy(update={"image": None, "restoring": None}))
    changes |= {"id": id, "pool": layout.home.name, "disks": tuple(disks)}
    changes["ancestors"] = original.ancestors_of_copy(contents.shared_until)
    changes["instance_id"] = instance_id(original)
    if not original.uuid and id != original.id and re.fullmatch(UUID_PATTERN, original.id):
        changes["uuid"] = original.id  # Licences in the guest may depend on it.
    return portable_spec(original).model_copy(update=changes).with_new_generation_id(), media


def _image_id(vm_id: str, use: str) -> str:
    """Derive an image id from the VM's id, so that an undo step knows it in advance."""
    return str(uuid.uuid5(uuid.UUID(vm_id), use))


async def _with_checked_disks(vm: Vm, paths: Mapping[str, Path], name: str) -> Vm:
    """Check that the extracted disks are standalone qcow2; return *vm* with their real sizes."""
    checked = {}
    for disk in registry.writable_disks(vm):
        member = disk_member_name(disk)
        found = await inspect(paths[member], name=f"{member} of {name}", kind="disk")
        if found.format != "qcow2":
            raise vm_import_error(name, f"{member} is not a qcow2 file", "export the VM again")
        changes = {"size_bytes": found.size_bytes, "format": "qcow2"}
        checked[disk.name] = disk.model_copy(update=changes)
    return vm.model_copy(update={"disks": tuple(checked.get(one.name, one) for one in vm.disks)})


async def _create_device_files(pools: Pools, vm: Vm, contents: Contents) -> None:
    """Create the seed and blank state files. Saved UEFI variables need no firmware on this host."""
    for device in registry.devices_of(vm):
        saved = [file.name in contents.sizes for file in device.state_files(vm)]
        if saved and all(saved):
            try:
                device.check_host_support(())
            except VmError:
                continue
        await device.create_files(vm, pools, ())
