"""A third pool driver, which the product knows only through one line in its registry.

Each volume is a whole raw file with a random name, a *blob*, and a catalog maps the names to them.
A snapshot is a full copy. A dirty bitmap is a list of earlier copies, which a reader compares.
It blocks, and is only made for small disks. ``vm.pools`` has such a pool as ``blobs:DIRECTORY``.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shutil
import uuid
from functools import partial
from pathlib import Path

import trio

from novacron.units import KIB
from novacron.vm.errors import VmConflictError
from novacron.vm.storage import block_nodes, nbd, qcow2, qemu_img, volumes
from novacron.vm.storage.driver import PoolDriver, StagedVolume, VolumeInfo
from novacron.vm.storage.files import missing_volume_error
from novacron.vm.storage.findings import RESTORE_HINT, Finding
from novacron.vm.storage.images.incoming import receive
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pool import Capabilities, Space, pool_unavailable_error
from novacron.vm.storage.trash import TRASH, Overlay, PoolTrash, TrashedVm, base_name

BLOCK_BYTES = 64 * KIB


class Catalog:
    """Maps each volume to its ``blob``, the ``origin`` that it was copied from, and ``bitmaps``."""

    def __init__(self, pool):
        self.root = Path(pool.location.partition(":")[2])
        self.blobs, self._file = self.root / "blobs", self.root / "catalog.json"

    def read(self):
        return json.loads(self._file.read_text()) if self._file.exists() else {}

    def below(self, path):
        return {name: one for name, one in self.read().items() if f"{name}/".startswith(f"{path}/")}

    def path(self, name):
        return self.blobs / self.read().get(name, {"blob": "missing"})["blob"]

    @contextlib.contextmanager
    def changing(self):
        """Yield the entries, save them, and delete the blobs that none refers to."""
        entries = self.read()
        yield entries
        self._file.with_suffix(".new").write_text(text := json.dumps(entries))
        self._file.with_suffix(".new").replace(self._file)
        for blob in self.blobs.iterdir():
            if blob.name not in text:
                blob.unlink()

    def new_blob(self, source=None):
        path = self.blobs / secrets.token_hex(16)
        path.write_bytes(source.read_bytes() if source else b"")
        path.chmod(0o660)
        return path.name

    def put(self, name, source=None, origin=""):
        with self.changing() as entries:
            entries[name] = {"blob": self.new_blob(source), "origin": origin, "bitmaps": {}}
        return self.path(name)

    def remove(self, names):
        with self.changing() as entries:
            for name in entries.keys() & names:
                origin = entries.pop(name)["origin"]
                for one in entries.values():
                    one["origin"] = origin if one["origin"] == name else one["origin"]

    def rename(self, names):
        with self.changing() as entries:
            entries |= {new: entries.pop(old) for old, new in names.items()}
            for one in entries.values():
                one["origin"] = names.get(one["origin"], one["origin"])


class BlobReader:
    def __init__(self, content, earlier):
        self._content, self._earlier = content, earlier

    async def read(self, offset, length):
        return memoryview(self._content)[offset : offset + length]

    async def extents(self, offset, length):
        found = []
        for at in range(offset, offset + length, BLOCK_BYTES):
            block = self._content[at : min(at + BLOCK_BYTES, offset + length)]
            if not self._earlier:
                found.append(nbd.Extent(at, len(block), 0 if any(block) else nbd.ZERO))
            elif any(one[at : at + len(block)] != block for one in self._earlier):
                found.append(nbd.Extent(at, len(block), nbd.DIRTY))
        return found


class BlobTrash(PoolTrash):
    def __init__(self, pool):
        super().__init__(pool)
        self._catalog = Catalog(pool)

    async def move(self, source, target):
        if (names := self._catalog.below(source)) and self._catalog.below(target):
            raise self._move_conflict(source, target)
        self._catalog.rename({name: target + name.removeprefix(source) for name in names})
        return bool(names)

    async def remove(self, directory):
        self._catalog.remove(self._catalog.below(directory))

    async def _remove_files(self, files):
        self._catalog.remove(set(files))

    async def list_trashed_vms(self):
        folders = {name.split("/")[1] for name in self._catalog.below(TRASH)}
        return [
            TrashedVm(f"{TRASH}/{one}", one.split(".")[0], "", 0) for one in folders if "." in one
        ]

    async def list_file_names(self, directory):
        return sorted(map(base_name, self._catalog.below(directory)))

    async def used_bytes(self, directory):
        return sum(self._catalog.path(one).stat().st_size for one in self._catalog.below(directory))

    async def exists_in_pool(self, file):
        return bool(self._catalog.below(file))

    async def read_overlay(self, file):
        if file not in self._catalog.read():
            return None
        status = self._catalog.path(file).stat()
        return Overlay(base_name(file), "", status.st_size, True, status.st_mtime)


def _is_local(name):
    """QEMU reads seeds and ISOs from the pool's directory on this host."""
    return name.endswith(".iso")


class BlobDriver(PoolDriver):
    trash = BlobTrash

    def __init__(self, pools, pool):
        super().__init__(pools, pool)
        self._catalog = Catalog(pool)

    @classmethod
    def configure(cls, pool):
        return pool._replace(
            capabilities=Capabilities(bitmaps_keep_blocks=True),
            id=str(uuid.uuid5(uuid.NAMESPACE_URL, pool.location)),
            product="Blobs",
        )

    async def probe(self):
        if not self._catalog.root.is_dir():
            raise pool_unavailable_error(self.pool.name, f"{self._catalog.root} is missing")
        for directory in (self._catalog.blobs, self.pool.path):
            directory.mkdir(parents=True, exist_ok=True)

    async def repair_guest(self, guest, fault):
        await self.probe()
        return ""

    async def space(self):
        total, _, free = shutil.disk_usage(self._catalog.root)
        return Space(total, free)

    async def check(self, vms, images, twins):
        return [
            Finding(pool, "missing", name, vm.id, f"a blob of {vm.name} is missing", RESTORE_HINT)
            for vm in vms
            for pool, name in volumes.volumes_of(vm)
            if pool == self.pool.name and not self._catalog.path(name).exists()
        ]

    def _blob(self, name):
        if name not in self._catalog.read():
            raise missing_volume_error(self.pool.name, name)
        return self._catalog.path(name)

    async def _new(self, name, source=None, origin=""):
        size_bytes = source.stat().st_size if source else 0
        await self._pools.require_space(self.pool, size_bytes, name, staged=False)
        if name in self._catalog.read():
            raise VmConflictError(f"cannot create {name}", why="it exists")
        return self._catalog.put(name, source, origin)

    async def _import(self, name, source, format):
        raw = self.pool.new_temp_path()
        try:
            await qemu_img.run(
                "convert", "-f", format, "-O", "raw", source, raw, what="copy a disk", sandbox=None
            )
            return await self._new(name, raw)
        finally:
            raw.unlink(missing_ok=True)

    async def publish(self, path, name, *, written, replace=False):
        if replace:
            await self.delete(name)
        is_disk = written and name.endswith(".qcow2")
        await (self._import(name, path, "qcow2") if is_disk else self._new(name, path))
        path.unlink()

    async def fetch_image(self, name):
        await self._pools.check(self.pool)
        if not self.pool.path_of(name).exists():
            shutil.copyfile(self._blob(name), self.pool.path_of(name))

    async def delete_image(self, id):
        await super().delete_image(id)
        self._catalog.remove({one for one in self._catalog.below("images") if id in one})

    async def create(self, name, size_bytes, first_bytes=b"", *, exact=False):
        size_bytes = size_bytes if exact else volumes.round_disk_size(size_bytes, "create a disk")
        (blob := await self._new(name)).write_bytes(first_bytes)
        os.truncate(blob, size_bytes)
        return size_bytes

    async def create_disk_from_image(self, name, image, size_bytes=None, progress=None):
        size_bytes = volumes.clone_size(image, size_bytes)
        source = await self._pools.local_file(image.pool, image_file(image))
        os.truncate(await self._import(name, source, image.format), size_bytes)
        return size_bytes

    async def create_overlay(self, name, backing, size_bytes=0):
        await self._new(name, self._blob(backing), origin=backing)
        if size_bytes:
            await self.resize(name, size_bytes)

    async def copy_disk_from(self, name, source, image=None, progress=None):
        await self._new(name, self._blob(source.name))

    async def resize(self, name, size_bytes, guest=None):
        size_bytes = volumes.round_disk_size(size_bytes, "resize the disk")
        volumes.check_growth(self._blob(name).stat().st_size, size_bytes)
        if guest is None:
            os.truncate(self._blob(name), size_bytes)
        else:
            node = await self.require_node(guest, name)
            await guest.execute("block_resize", {"node-name": node, "size": size_bytes})
        return size_bytes

    async def _unneeded(self, vm_id, needed, discarded=()):
        tree = await self.list_vm_volumes(vm_id)
        return (tree.keys() & {*tree.values(), *discarded}) - set(needed)

    async def merge_unneeded_overlays(
        self, vm_id, owner, discarded=(), progress=None, *, delete_only=False
    ):
        unneeded = await self._unneeded(vm_id, owner.needed(), discarded)
        unneeded &= set(discarded) if delete_only else unneeded
        if any([await self.is_volume_locked(name) for name in unneeded]):
            raise VmConflictError("cannot delete a volume", why="a QEMU has it open")
        self._catalog.remove(unneeded)

    async def has_unmerged_overlays(self, vm_id, needed):
        return bool(await self._unneeded(vm_id, needed))

    async def reconcile(self, vm_id, owner, written):
        for name, origin in (await self.list_vm_volumes(vm_id)).items():
            is_switch = owner.guest and name in written and origin and origin not in owner.needed()
            if is_switch and await self.node_name(owner.guest, origin):
                await owner.rename(name, origin)
                self._catalog.remove({name})

    async def switch_actions(self, guest, current, overlay):
        """QEMU keeps its blob, which changes its name; the snapshot gets a copy."""
        if is_running := (await guest.execute("query-status"))["running"]:
            await guest.execute("stop")
        with self._catalog.changing() as entries:
            entries[overlay]["blob"] = entries[current]["blob"]
            entries[current]["blob"] = self._catalog.new_blob(self._blob(current))
        await self.copy_bitmaps(current, overlay)
        if is_running:
            await guest.execute("cont")
        return []

    async def copy_bitmaps(self, current, overlay):
        with self._catalog.changing() as entries:
            for bitmap, earlier in entries[current]["bitmaps"].items():
                entries[overlay]["bitmaps"][bitmap] = [*earlier, entries[current]["blob"]]

    async def bitmaps(self, name, guest=None):
        return set(self._catalog.read()[name]["bitmaps"])

    async def list_vm_bitmaps(self, vm_id):
        return {name: await self.bitmaps(name) for name in await self.list_vm_volumes(vm_id)}

    async def add_bitmap(self, name, bitmap, guest=None):
        with self._catalog.changing() as entries:
            entries[name]["bitmaps"][bitmap] = [self._catalog.new_blob(self._blob(name))]

    async def remove_bitmap(self, name, bitmap, guest=None):
        with self._catalog.changing() as entries:
            del entries[name]["bitmaps"][bitmap]

    @contextlib.asynccontextmanager
    async def open_export(self, name, bitmap=""):
        earlier = self._catalog.read()[name]["bitmaps"][bitmap] if bitmap else ()
        copies = [(self._catalog.blobs / one).read_bytes() for one in earlier]
        yield BlobReader(await self.read_file(name), copies)

    async def exists(self, name):
        return name in self._catalog.read()

    async def info(self, name):
        return VolumeInfo(*[self._blob(name).stat().st_size] * 3)

    async def used_bytes(self, names):
        return sum(self._blob(name).stat().st_size for name in self._catalog.read().keys() & names)

    async def data_bytes(self, name):
        return await self.used_bytes([name])

    async def rename_file(self, name, target):
        if await self.exists(name):
            self._catalog.rename({name: target})

    async def delete(self, name):
        await self._pools.require_present([self.pool.name])
        self._catalog.remove({name})

    async def list_vm_volumes(self, vm_id):
        entries = self._catalog.below(volumes.directory_of(vm_id))
        return {name: one["origin"] for name, one in entries.items() if name.endswith(".qcow2")}

    async def vms_using_image(self, name):
        return []

    async def create_vm(self, vm_id):
        """A VM's directory is only the prefix of its names."""

    async def has_vm_directory(self, vm_id):
        return bool(self._catalog.below(volumes.directory_of(vm_id)))

    async def delete_vm(self, vm_id):
        await super().delete_vm(vm_id)
        self._catalog.remove(self._catalog.below(volumes.directory_of(vm_id)))

    async def delete_empty_vm_directory(self, vm_id):
        if not await self.has_vm_directory(vm_id):
            await self.delete_vm(vm_id)

    async def read_records(self, vm_id):
        names = self._catalog.below(f"records/{vm_id}")
        return {base_name(name): self._blob(name).read_bytes() for name in names}

    async def write_record(self, vm_id, node, content):
        await self.write_file(f"records/{vm_id}/{node}", content)

    async def delete_records(self, vm_id, node=None):
        self._catalog.remove(self._catalog.below(f"records/{vm_id}" + (f"/{node}" if node else "")))

    async def prepare(self, name, guest=None):
        if not _is_local(name):
            self._blob(name)

    async def prepare_raw(self, name):
        if name.startswith("images/"):
            await self.fetch_image(name)

    async def is_volume_locked(self, name):
        return qcow2.is_in_use(self._blob(name))  # QEMU locks raw files in the same way.

    async def acquire_qemu_image_locks(self, guest, nodes):
        return True

    def blockdev(self, name, format="qcow2"):
        node = super().blockdev(name, "raw")
        if not _is_local(name):
            node["file"]["filename"] = str(self._blob(name))
        return node

    def volume_file_paths(self, name):
        return [str(self._catalog.path(name))]

    async def node_name(self, guest, name):
        return (await block_nodes.open_files(guest)).get(block_nodes.file_key(self._blob(name)))

    async def stage(self, name, source, stored_bytes, *, backing="", image=None):
        path = (await receive(self._pools, self.pool, source, name, size=stored_bytes)).path
        discard = partial(trio.Path(path).unlink, missing_ok=True)
        return StagedVolume(partial(self._new, name, path), discard)

    async def open_file(self, name, *, create=False):
        path = await self._new(name) if create else self._blob(name)
        return path.open("wb" if create else "rb", buffering=0)

    async def read_file(self, name):
        return self._blob(name).read_bytes()

    async def write_file(self, name, content):
        await self._pools.require_present([self.pool.name])
        self._catalog.put(name).write_bytes(content)
