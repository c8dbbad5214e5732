"""Export and import of a whole VM as one tar archive.

The archive holds ``machine.json``, the disks as qcow2 files (zstd, no backing files), ISOs,
kernel, initrd and state files. ``SHA256SUMS`` (for ``sha256sum -c``) comes last, so that the
archive can be streamed while it is written. Snapshots are left out.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import re
import tarfile
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Literal

import trio
from pydantic import ValidationError

from novacron.files.hung_mounts import run_or_abandon
from novacron.files.stored import Stored
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.cloud_init.seed import instance_id
from novacron.vm.devices import registry
from novacron.vm.devices.cdrom import CDROM_SLOTS, with_iso
from novacron.vm.errors import VmError, VmInvalidError, VmNotFoundError
from novacron.vm.pool_layout import Part, PoolChoice, PoolLayout
from novacron.vm.setting_limits import check_limits
from novacron.vm.settings import FULL_NAME_PATTERN, UUID_PATTERN
from novacron.vm.spec import Disk, Image, Vm, VmSpec
from novacron.vm.storage.drivers import driver_for, pool_driver
from novacron.vm.storage.files import changing, remove_directory_tree
from novacron.vm.storage.images import extents, store
from novacron.vm.storage.images.formats import COMPRESSION_FORMATS
from novacron.vm.storage.images.incoming import Progress, Received, SparseFileWriter
from novacron.vm.storage.images.inspection import inspect
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.versions import FIRST_SPEC_VERSION, required_version

FIRST_FORMAT, FORMAT = 1, 2
"""Format 1 (no ISOs, first spec version) is written where it suffices, for older nodes."""
SPEC_MEMBER, CHECKSUMS_MEMBER = "machine.json", "SHA256SUMS"
BOOT_PARTS = ("kernel", "initrd")
CHUNK_BYTES = MIB
MAX_METADATA_BYTES = 4 * MIB
MAX_STATE_FILE_BYTES = 256 * MIB
REGULAR_TYPES = (tarfile.REGTYPE, tarfile.AREGTYPE)

Send = Callable[[bytes], Awaitable[None]]


class ImageOrigin(Stored):
    """The name and pool that an ISO, kernel or initrd had. Earlier releases saved neither."""

    name: str = ""
    pool: str = ""


async def export(
    pools: Pools,
    vm: Vm,
    send: Send,
    *,
    images: Mapping[str, Image],
    state: Mapping[str, bytes],
    progress: Progress | None = None,
) -> str:
    """Stream the archive of *vm* and return its SHA-256. Nothing may write to its volumes.

    *images* (by id) includes its kernel and initrd; *state* has its state files' content by name.

    Raises:
      VmCapacityError: there is too little space to compress a disk.
      VmNotFoundError: an ISO, the kernel or the initrd is missing.
    """
    vm = portable_spec(vm)
    media = await media_paths(pools, vm, images, "export")
    stream = _TarWriter(send, progress)
    await stream.add_bytes(SPEC_MEMBER, encode_vm_spec_json(vm, image_origins(vm, images)))
    for disk in registry.writable_disks(vm):
        async with driver_for(pools, disk.pool).as_qcow2(disk.file) as path:
            await stream.add_file(disk_member_name(disk), path)
    for member, path in media.items():
        await stream.add_file(member, path)
    for member, content in state.items():
        await stream.add_bytes(member, content)
    return await stream.finish_archive()


def portable_spec(vm: Vm) -> Vm:
    """Return *vm* without its host-specific status and without empty drives."""
    disks = [
        disk for disk in vm.disks if registry.drive_of(disk).spec_for_vm_copy(vm.id, disk.pool)
    ]
    fields = vm.model_dump(include={*VmSpec.model_fields, "id", "created_at", "ancestors"})
    return Vm.model_validate(fields | {"disks": disks})


async def media_paths(
    pools: Pools, vm: Vm, images: Mapping[str, Image], action: str
) -> dict[str, Path]:
    """Return the paths of the VM's ISOs, kernel and initrd, by archive member name."""
    found = {
        _iso_member_name(one): await pools.local_file(one.pool, one.file)
        for one in registry.cdrom_drives(vm)
    }
    for part in BOOT_PARTS:
        if (image := images.get(getattr(vm, part))) is not None:
            found[part] = await pools.local_file(image.pool, store.image_file(image))
    for member in media_member_names(vm):
        if member not in found or not await run_or_abandon(found[member].exists):
            raise VmNotFoundError(
                f"cannot {action} {vm.name}",
                why=f"the image for its {member} is missing",
                remedy="run `novacron pool check`; an ISO can be ejected with `vm edit --eject`",
                missing="image",
            )
    return found


def image_origins(vm: Vm, images: Mapping[str, Image]) -> dict[str, ImageOrigin]:
    """Return the origins of the VM's ISOs, kernel and initrd, by archive member name."""
    ids = {_iso_member_name(one): one.image for one in registry.cdrom_drives(vm)}
    ids |= {part: getattr(vm, part) for part in BOOT_PARTS}
    return {
        member: ImageOrigin(name=image.name, pool=image.pool)
        for member, id in ids.items()
        if (image := images.get(id or "")) is not None
    }


def disk_member_name(disk: Disk) -> str:
    return f"{disk.name}.qcow2"


def _iso_member_name(drive: Disk) -> str:
    return f"{drive.name}.iso"


def media_member_names(vm: Vm) -> list[str]:
    """Return the archive member names of the VM's ISOs, kernel and initrd."""
    return [
        *map(_iso_member_name, registry.cdrom_drives(vm)),
        *(part for part in BOOT_PARTS if getattr(vm, part)),
    ]


def encode_vm_spec_json(vm: Vm, origins: Mapping[str, ImageOrigin]) -> bytes:
    vm = vm.model_copy(update={part: part for part in BOOT_PARTS if getattr(vm, part)})
    plain = not registry.cdrom_drives(vm) and required_version(vm) == FIRST_SPEC_VERSION
    document = {"format": FIRST_FORMAT if plain else FORMAT, "machine": vm.model_dump(mode="json")}
    document["images"] = {member: one.model_dump() for member, one in origins.items()}
    return json.dumps(document, indent=1, ensure_ascii=False).encode() + b"\n"


class _TarWriter:
    """A streaming tar writer that checksums each member."""

    def __init__(self, send: Send, progress: Progress | None) -> None:
        self._sink = send
        self._progress = progress
        self._hash = hashlib.sha256()
        self._sent_bytes = 0
        self._sums: list[str] = []

    async def add_bytes(self, name: str, data: bytes) -> None:
        await self._write_member_header(name, len(data))
        await self._send_and_hash(data)
        await self._record_checksum_and_pad(name, len(data), hashlib.sha256(data).hexdigest())

    async def add_file(self, name: str, path: Path) -> None:
        digest = hashlib.sha256()
        file = await trio.to_thread.run_sync(path.open, "rb")
        try:
            size = await trio.to_thread.run_sync(file.seek, 0, 2)
            await trio.to_thread.run_sync(file.seek, 0)
            await self._write_member_header(name, size)
            left = size
            while left:
                data = await trio.to_thread.run_sync(
                    _read_and_hash_chunk, file, min(CHUNK_BYTES, left), digest
                )
                if not data:
                    raise VmInvalidError(
                        f"cannot export {name}",
                        why="the file shrank while it was read",
                        remedy="try again",
                    )
                left -= len(data)
                await self._send_and_hash(data)
        finally:
            file.close()
        await self._record_checksum_and_pad(name, size, digest.hexdigest())

    async def finish_archive(self) -> str:
        await self.add_bytes(CHECKSUMS_MEMBER, "".join(self._sums).encode())
        await self._send_and_hash(bytes(tarfile.BLOCKSIZE * 2))
        return self._hash.hexdigest()

    async def _write_member_header(self, name: str, size: int) -> None:
        member = tarfile.TarInfo(name)
        member.size = size
        member.mode = 0o600
        await self._send_and_hash(member.tobuf(tarfile.GNU_FORMAT))

    async def _record_checksum_and_pad(self, name: str, size: int, digest: str) -> None:
        self._sums.append(f"{digest}  {name}\n")
        if size % tarfile.BLOCKSIZE:
            await self._send_and_hash(bytes(-size % tarfile.BLOCKSIZE))

    async def _send_and_hash(self, data: bytes) -> None:
        self._hash.update(data)
        await self._sink(data)
        self._sent_bytes += len(data)
        if self._progress is not None:
            self._progress(self._sent_bytes, 0)


def _read_and_hash_chunk(file: BinaryIO, size: int, digest: Any) -> bytes:
    data = file.read(size)
    digest.update(data)
    return data


class UnpackedVm(Record):
    vm: Vm  # under its new id, with its files in place
    images: tuple[
        Image, ...
    ]  # the VM's ISOs, kernel and initrd, not yet registered; a name may be empty


StoredUpload = dict[str, str | int]


def upload_to_dict(received: Received) -> StoredUpload:
    """Convert an uploaded VM archive's details to the JSON form that a task stores."""
    return received._asdict() | {"path": str(received.path)}


def upload_from_dict(stored: StoredUpload) -> Received:
    """Rebuild an uploaded VM archive's details from the form that a task stored."""
    return Received._read({**stored, "path": Path(str(stored["path"]))})


def _image_id(vm_id: str, use: str) -> str:
    """Derive an image id from the VM's id, so that an undo step knows it in advance."""
    return str(uuid.uuid5(uuid.UUID(vm_id), use))


async def remove_unpacked(pools: Pools, pool: Pool, id: str) -> None:
    """Delete the files of a complete or partial :func:`unpack`."""
    await driver_for(pools, pool.name).delete_vm(id)
    for use in (*BOOT_PARTS, *(f"ide{slot}" for slot in CDROM_SLOTS)):
        await pool_driver(pools, pool).delete_image(_image_id(id, use))


async def unpack(
    pools: Pools,
    received: Received,
    pool: Pool | PoolChoice,
    id: str,
    adapt: Callable[[Vm], Awaitable[Vm]],
    progress: Progress | None = None,
) -> UnpackedVm:
    """Create the VM *id* in *pool* from a received archive, which is then removed.

    *adapt* modifies or rejects the VM, with the original's instance id, before any extraction.

    Raises:
      VmInvalidError: the archive is corrupt or not a VM export.
      VmCapacityError: there is too little space.
    """
    name = received.name
    try:
        needed = await trio.to_thread.run_sync(extents.data_bytes, received.path)
        index = await trio.to_thread.run_sync(_read_contents, received.path, name)
        sizes = {member: size for member, (_, size) in index.members.items()}
        extract = partial(_extract, received.path, index, name=name, progress=progress)
        contents = Contents(index.vm, sizes, index.sums, index.origins, time.time())
        layout = await choose_pools(pools, pool, contents, f"the VM in {name}", needed)
        return await install(pools, layout, id, name, contents, adapt, extract)
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(store.discard, received)


async def preview(pools: Pools, spec: bytes, pool: PoolChoice, id: str) -> tuple[Vm, Vm]:
    """Return the VM of a ``machine.json``, and the same in the pools that it would get here."""
    vm, origins = await trio.to_thread.run_sync(decode_vm_spec_json, spec, "the archive")
    members = [*map(disk_member_name, registry.writable_disks(vm)), *media_member_names(vm)]
    sizes, sums = dict.fromkeys(members, 0), dict.fromkeys(members, "0" * 64)
    contents = Contents(vm, sizes, sums, origins, time.time())
    layout = await choose_pools(pools, pool, contents, vm.name, 0)
    return vm, _relocate_vm(contents, layout, id, "the archive", id)[0]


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
    vm, media = _relocate_vm(contents, layout, id, name, media_id or id)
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


class _ArchiveIndex(Record):
    vm: Vm
    members: Mapping[str, tuple[int, int]]  # offset and size by member name
    sums: Mapping[str, str]
    origins: Mapping[str, ImageOrigin]


class _MetadataReader(io.BufferedReader):
    """Refuses long reads: with holes, a small upload can hold a tar header of terabytes."""

    def read(self, size: int | None = -1, /) -> bytes:
        if size is None or not 0 <= size <= MAX_METADATA_BYTES:
            raise ValueError("a tar header is too large")
        return super().read(size)


def _read_contents(path: Path, name: str) -> _ArchiveIndex:
    """Index the archive and check its members against its VM spec. Blocks."""
    with _MetadataReader(io.FileIO(path)) as file:
        head = file.read(512)
        for magic, title, command in COMPRESSION_FORMATS:
            if head.startswith(magic):
                remedy = f"unpack the export with `{command}`, and import the result"
                raise _vm_import_error(name, f"the archive is compressed ({title})", remedy)
        file.seek(0)
        members = _index_tar_members(file, path.stat().st_size, name)
        if SPEC_MEMBER not in members:
            raise _vm_import_error(
                name, "machine.json is missing", "use an archive from `vm export`"
            )
        if CHECKSUMS_MEMBER not in members:
            raise _truncated_archive_error(name)
        small = {}
        for member in (SPEC_MEMBER, CHECKSUMS_MEMBER):
            at, size = members[member]
            if size > MAX_METADATA_BYTES:
                raise _vm_import_error(name, f"{member} is too large", "export the VM again")
            file.seek(at)
            small[member] = file.read(size)
    sums = {
        found[2].removeprefix("./"): found[1]
        for found in re.finditer(r"^([0-9a-f]{64}) [ *](.+?)\r?$", small[CHECKSUMS_MEMBER].decode(errors="replace"), re.M)
    }  # fmt: skip
    vm, origins = decode_vm_spec_json(small[SPEC_MEMBER], name)
    expected = {SPEC_MEMBER, *map(disk_member_name, registry.writable_disks(vm))}
    expected.update(media_member_names(vm))
    optional = {CHECKSUMS_MEMBER, *(file.name for file in registry.state_files(vm))}
    for missing in expected - set(members):
        raise _vm_import_error(name, f"{missing} is missing", "export the VM again")
    for unknown in set(members) - expected - optional:
        raise _vm_import_error(name, f"unexpected file {unknown}", "remove it from the archive")
    for member in optional & set(members):
        if members[member][1] > MAX_STATE_FILE_BYTES:
            raise _vm_import_error(name, f"{member} is too large", "export the VM again")
    for unsummed in set(members) - set(sums) - {CHECKSUMS_MEMBER}:
        raise _vm_import_error(name, f"SHA256SUMS has no entry for {unsummed}", "add its checksum")
    return _ArchiveIndex(vm, members, sums, origins)


def _index_tar_members(file: BinaryIO, total_bytes: int, name: str) -> dict[str, tuple[int, int]]:
    members: dict[str, tuple[int, int]] = {}
    try:
        with tarfile.open(fileobj=file, mode="r:") as archive:
            for member in archive:
                if member.isdir():
                    continue
                plain = member.name.removeprefix("./")
                if member.type not in REGULAR_TYPES or "/" in plain or plain in members:
                    raise _vm_import_error(
                        name, f"{member.name!r} is not a regular top-level file", "remove the entry"
                    )
                if member.offset_data + member.size > total_bytes:
                    raise _truncated_archive_error(name)
                members[plain] = member.offset_data, member.size
    except tarfile.ReadError as exc:
        if members:
            raise _truncated_archive_error(name) from exc
        raise _vm_import_error(
            name, "not a tar archive", "use an archive from `vm export`"
        ) from exc
    except (tarfile.TarError, ValueError, OverflowError) as exc:
        raise _vm_import_error(name, f"the archive is corrupt: {exc}", "copy it again") from exc
    return members


def decode_vm_spec_json(data: bytes, name: str) -> tuple[Vm, dict[str, ImageOrigin]]:
    try:
        document = json.loads(data)
        if document["format"] not in (FIRST_FORMAT, FORMAT):
            raise _vm_import_error(
                name, "the archive is from a newer release", "upgrade this node first"
            )
        vm = Vm.model_validate_json(json.dumps(document["machine"]))
        if not re.fullmatch(FULL_NAME_PATTERN, vm.name):
            raise ValueError(f"{vm.name[:60]!r} is not a valid VM name")
        check_limits(vm)
        images = dict(document.get("images", {}))
        origins = {member: ImageOrigin.model_validate(one) for member, one in images.items()}
    except ValidationError as exc:
        where = ".".join(map(str, exc.errors()[0]["loc"]))
        raise _vm_import_error(
            name, f"invalid machine.json at {where}: {exc.errors()[0]['msg']}", "correct the field"
        ) from None
    except (ValueError, KeyError, TypeError, RecursionError) as exc:
        raise _vm_import_error(
            name, f"invalid machine.json: {exc}", "export the VM again"
        ) from None
    try:
        registry.validate_devices(vm)
    except VmInvalidError as exc:
        raise _vm_import_error(name, f"invalid machine.json: {exc.what}", exc.remedy) from None
    return vm, origins


async def _extract(
    path: Path,
    contents: _ArchiveIndex,
    paths: Mapping[str, Path],
    name: str,
    progress: Progress | None,
) -> None:
    """Extract all members to their *paths* and verify their checksums."""
    total_bytes = sum(size for _, size in contents.members.values())
    done = 0

    def extract_member(member: str) -> None:
        """Extract one file of the VM's tar archive into the temporary directory."""
        nonlocal done
        at, left = contents.members[member]
        target = SparseFileWriter(paths[member])
        with open(path, "rb") as source, contextlib.closing(target.open()):
            source.seek(at)
            while left:
                trio.from_thread.check_cancelled()
                data = source.read(min(CHUNK_BYTES, left))
                target.write(data)
                left -= len(data)
                done += len(data)
                if progress is not None:
                    trio.from_thread.run_sync(progress, done, total_bytes)
            digest = target.finish()
        if digest != contents.sums[member]:
            raise _vm_import_error(name, f"SHA-256 mismatch for {member}", "copy the archive again")

    for member in contents.members:
        if member != CHECKSUMS_MEMBER:
            await trio.to_thread.run_sync(extract_member, member)


def _relocate_vm(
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
            iso = media[_iso_member_name(disk)] = make_image_record(
                _iso_member_name(disk), f"ide{disk.slot}", "iso"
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


async def _with_checked_disks(vm: Vm, paths: Mapping[str, Path], name: str) -> Vm:
    """Check that the extracted disks are standalone qcow2; return *vm* with their real sizes."""
    checked = {}
    for disk in registry.writable_disks(vm):
        member = disk_member_name(disk)
        found = await inspect(paths[member], name=f"{member} of {name}", kind="disk")
        if found.format != "qcow2":
            raise _vm_import_error(name, f"{member} is not a qcow2 file", "export the VM again")
        changes = {"size_bytes": found.size_bytes, "format": "qcow2"}
        checked[disk.name] = disk.model_copy(update=changes)
    return vm.model_copy(update={"disks": tuple(checked.get(one.name, one) for one in vm.disks)})


def _truncated_archive_error(name: str) -> VmInvalidError:
    return _vm_import_error(name, "the archive is truncated", "copy or download it again")


def _vm_import_error(name: str, why: str, remedy: str) -> VmInvalidError:
    return VmInvalidError(f"cannot import the VM in {name}", why=why, remedy=remedy)
