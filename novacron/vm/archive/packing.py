"""Streams a VM as an archive."""

from __future__ import annotations

import hashlib
import tarfile
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, BinaryIO

import trio

from novacron.vm.archive.members import (
    CHECKSUMS_MEMBER,
    CHUNK_BYTES,
    SPEC_MEMBER,
    disk_member_name,
    encode_vm_spec_json,
    image_origins,
    media_paths,
    portable_spec,
)
from novacron.vm.devices import registry
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.images.incoming import Progress
from novacron.vm.storage.pools import Pools

Send = Callable[[bytes], Awaitable[None]]


async def export(
    pools: Pools,
    vm: Vm,
    send: Send,
    *,
    images: Mapping[str, Image],
    state: Mapping[str, bytes],
    confirm: Callable[[], Awaitable[None]],
    progress: Progress | None = None,
) -> str:
    """Stream the archive of *vm* and return its SHA-256. Nothing may write to its volumes.

    *images* (by id) includes its kernel and initrd; *state* has its state files' content by name.
    *confirm* raises VmError if the volumes may have changed; the archive then has no checksums.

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
    await confirm()
    return await stream.finish_archive()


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
