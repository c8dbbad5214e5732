"""A whole machine in one file, to be kept or taken elsewhere.

It is a tar archive that people can open: ``machine.json``, the disks as compressed qcow2 files that
stand on nothing, kernel and initrd, and ``SHA256SUMS`` at the end, for ``sha256sum -c``. So it can be
sent while it is made, disk after disk. Media in the drive and snapshots stay behind.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
import shutil
import tarfile
import uuid
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, BinaryIO

import trio
from pydantic import ValidationError

from novacron.record import Record
from novacron.units import MIB
from novacron.vm.cloud_init.seed import seed_image
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import NAME_PATTERN, Image, Snapshot, Vm
from novacron.vm.storage import images, volumes
from novacron.vm.storage.formats import PACKED
from novacron.vm.storage.incoming import Progress, Received
from novacron.vm.storage.pools import Pool, Pools, publish

FORMAT = 1
DESCRIPTION, SUMS, VARIABLES = "machine.json", "SHA256SUMS", "uefi-variables.fd"
SEED = "seed.iso"
BOOT = ("kernel", "initrd")
PIECE = MIB
MOST_DESCRIPTION = 4 * MIB
REGULAR = (tarfile.REGTYPE, tarfile.AREGTYPE)

Send = Callable[[bytes], Awaitable[None]]


# --- Writing ---------------------------------------------------------------------------------------


async def export(
    pools: Pools,
    machine: Vm,
    send: Send,
    *,
    boot: Mapping[str, Image],
    snapshot: Snapshot | None = None,
    progress: Progress | None = None,
) -> str:
    """Send the archive of a stopped machine, or of its *snapshot*, and return its SHA-256.

    *boot* holds the images of its ``kernel`` and ``initrd``, as far as it has them.

    Raises:
      VmCapacityError: there is too little space to make a disk's copy.
      VmConflictError: the machine runs.
    """
    stream = _Stream(send, progress)
    home = pools.get(machine.pool)
    if snapshot is not None:  # without the disks that it got since
        then = tuple(
            disk for disk in machine.disks if disk.kind != "disk" or disk.id in snapshot.disks
        )
        machine = machine.model_copy(update={"disks": then})
    disks = [disk for disk in machine.disks if disk.kind == "disk"]
    await stream.add(DESCRIPTION, _described(machine))
    for disk in disks:
        source = pools.get(disk.pool)
        layer = snapshot.disks[disk.id] if snapshot else disk.file
        place = home.new_place()
        try:
            await volumes.flatten(
                pools, source, layer, home, str(place.relative_to(home.path)), compressed=True
            )
            await stream.add_file(f"{disk.name}.qcow2", place)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(place.unlink, True)
    for part in BOOT:
        if part in boot:
            image = boot[part]
            await stream.add_file(part, pools.get(image.pool).place(images.image_file(image)))
    variables = home.place(volumes.variables_file(machine.id))
    if await trio.Path(variables).exists():
        await stream.add_file(VARIABLES, variables)
    return await stream.end()


def _described(machine: Vm) -> bytes:
    """Without what is this host's: where files lie, what its operator wanted last."""
    whole = machine.model_copy(
        update={
            "disks": tuple(disk for disk in machine.disks if disk.kind != "cdrom"),
            "snapshots": (),
            "current": None,
            "kernel": machine.kernel and "kernel",
            "initrd": machine.initrd and "initrd",
            "wanted": "stopped",
            "taken": None,
        }
    )
    document = {"format": FORMAT, "machine": whole.model_dump(mode="json")}
    return json.dumps(document, indent=1, ensure_ascii=False).encode() + b"\n"


class _Stream:
    """Members of a tar archive on their way."""

    def __init__(self, send: Send, progress: Progress | None) -> None:
        self._send_on = send
        self._progress = progress
        self._hash = hashlib.sha256()
        self._sent = 0
        self._sums: list[str] = []

    async def add(self, name: str, data: bytes) -> None:
        await self._begin(name, len(data))
        await self._send(data)
        await self._finish(name, len(data), hashlib.sha256(data).hexdigest())

    async def add_file(self, name: str, path: Path) -> None:
        digest = hashlib.sha256()
        file = await trio.to_thread.run_sync(path.open, "rb")
        try:
            size = await trio.to_thread.run_sync(file.seek, 0, 2)
            await trio.to_thread.run_sync(file.seek, 0)
            await self._begin(name, size)
            left = size
            while left:
                data = await trio.to_thread.run_sync(_read, file, min(PIECE, left), digest)
                if not data:
                    raise VmInvalidError(
                        f"cannot export {name}",
                        why="it became shorter meanwhile",
                        remedy="try again",
                    )
                left -= len(data)
                await self._send(data)
        finally:
            file.close()
        await self._finish(name, size, digest.hexdigest())

    async def end(self) -> str:
        await self.add(SUMS, "".join(self._sums).encode())
        await self._send(bytes(tarfile.BLOCKSIZE * 2))
        return self._hash.hexdigest()

    async def _begin(self, name: str, size: int) -> None:
        member = tarfile.TarInfo(name)
        member.size = size
        member.mode = 0o600
        await self._send(member.tobuf(tarfile.GNU_FORMAT))

    async def _finish(self, name: str, size: int, digest: str) -> None:
        self._sums.append(f"{digest}  {name}\n")
        if size % tarfile.BLOCKSIZE:
            await self._send(bytes(-size % tarfile.BLOCKSIZE))

    async def _send(self, data: bytes) -> None:
        self._hash.update(data)
        await self._send_on(data)
        self._sent += len(data)
        if self._progress is not None:
            self._progress(self._sent, 0)


def _read(file: BinaryIO, size: int, digest: Any) -> bytes:
    data = file.read(size)
    digest.update(data)
    return data


# --- Reading ---------------------------------------------------------------------------------------


class Unpacked(Record):
    machine: Vm
    """Under its new id, its disks in their places. Name, ports and addresses may be taken here."""
    images: tuple[Image, ...]
    """The images of kernel and initrd that are new on this host."""


def boot_image_id(machine: str, part: str) -> str:
    """The image id for the ``kernel`` or ``initrd`` in the archive of *machine*: known before."""
    return str(uuid.uuid5(uuid.UUID(machine), part))


async def remove_unpacked(pool: Pool, id: str) -> None:
    """Take back :func:`unpack`, however far it came."""
    await volumes.remove_machine(pool, id)
    for part in BOOT:
        await images.remove(pool, boot_image_id(id, part))


async def unpack(
    pools: Pools, received: Received, pool: Pool, id: str, progress: Progress | None = None
) -> Unpacked:
    """Make the machine *id* in *pool* of an archive that was received, which is removed then.

    All is checked before anything gets its place, and :func:`remove_unpacked` takes that back.

    Raises:
      VmInvalidError: it is no archive of a machine, or damaged; says where.
      VmCapacityError: there is too little space.
    """
    name = received.name
    try:
        await pools.require(pool, received.size_bytes, f"the machine in {name}")
        contents = await trio.to_thread.run_sync(_contents, received.path, name)
        async with contextlib.AsyncExitStack() as stack:
            place = pool.new_place()
            await trio.to_thread.run_sync(place.mkdir, 0o700)
            stack.push_async_callback(_clear, place)
            await _extract(received.path, contents, place, name, progress)
            return await _settle(contents, place, pool, id, name)
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(images.discard, received)


class _Contents(Record):
    machine: Vm
    members: Mapping[str, tuple[int, int]]
    """Name to place in the archive and size."""
    sums: Mapping[str, str]


def _contents(path: Path, name: str) -> _Contents:
    """The contents of the archive, checked against its own description. Blocks."""
    with open(path, "rb") as file:
        head = file.read(512)
        for magic, title, command in PACKED:
            if head.startswith(magic):
                raise _refused(name, f"it is packed ({title})", f"unpack it: {command} {name}")
        file.seek(0)
        members = _members(file, path.stat().st_size, name)
        if DESCRIPTION not in members:
            raise _refused(name, "there is no machine.json in it", "give what `vm export` made")
        if SUMS not in members:
            raise _truncated(name)
        small = {}
        for member in (DESCRIPTION, SUMS):
            at, size = members[member]
            if size > MOST_DESCRIPTION:
                raise _refused(name, f"{member} in it is too large", "export the machine again")
            file.seek(at)
            small[member] = file.read(size)
    sums = {
        found[2].removeprefix("./"): found[1]
        for found in re.finditer(r"^([0-9a-f]{64}) [ *](.+?)\r?$", small[SUMS].decode(errors="replace"), re.M)
    }  # fmt: skip
    machine = _read_description(small[DESCRIPTION], name)
    expected = {DESCRIPTION} | {
        f"{disk.name}.qcow2" for disk in machine.disks if disk.kind == "disk"
    }
    expected |= {part for part in BOOT if getattr(machine, part)}
    for missing in expected - set(members):
        raise _refused(name, f"{missing} is missing in it", "export the machine again")
    for unknown in set(members) - expected - {SUMS, VARIABLES}:
        raise _refused(name, f"{unknown} in it is no part of the machine", "take it out")
    for unsummed in set(members) - set(sums) - {SUMS}:
        raise _refused(name, f"SHA256SUMS in it has no sum of {unsummed}", "add the line")
    return _Contents(machine, members, sums)


def _members(file: BinaryIO, whole: int, name: str) -> dict[str, tuple[int, int]]:
    members: dict[str, tuple[int, int]] = {}
    try:
        with tarfile.open(fileobj=file, mode="r:") as archive:
            for member in archive:
                if member.isdir():
                    continue
                plain = member.name.removeprefix("./")
                if member.type not in REGULAR or "/" in plain or plain in members:
                    raise _refused(
                        name, f"{member.name!r} in it is no plain file at the top", "take it out"
                    )
                if member.offset_data + member.size > whole:
                    raise _truncated(name)
                members[plain] = member.offset_data, member.size
    except tarfile.ReadError as exc:
        if members:
            raise _truncated(name) from exc
        raise _refused(name, "it is no tar archive", "give what `vm export` made") from exc
    except (tarfile.TarError, ValueError, OverflowError) as exc:
        raise _refused(name, f"it is damaged: {exc}", "get it again") from exc
    return members


def _read_description(data: bytes, name: str) -> Vm:
    try:
        document = json.loads(data)
        if document["format"] != FORMAT:
            raise _refused(name, "a newer release made it", "upgrade this node first")
        machine = Vm.model_validate_json(json.dumps(document["machine"]))
        names = [disk.name for disk in machine.disks]
        if not all(re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9-]{0,30}", disk) for disk in names):
            raise ValueError("a disk has no proper name")
        if len(set(names)) < len(names) or {disk.kind for disk in machine.disks} - {"disk", "seed"}:
            raise ValueError("its disks do not fit together")
        for pattern, words in _words(machine):
            for word in words:
                if not re.fullmatch(pattern, word):
                    raise ValueError(f"{word[:60]!r} cannot stand where it does")
    except ValidationError as exc:
        where = ".".join(map(str, exc.errors()[0]["loc"]))
        raise _refused(
            name, f"machine.json in it is wrong at {where}: {exc.errors()[0]['msg']}", "correct it"
        ) from None
    except (ValueError, KeyError, TypeError, RecursionError) as exc:
        raise _refused(
            name, f"machine.json in it cannot be read: {exc}", "export it again"
        ) from None
    return machine


def _words(machine: Vm) -> list[tuple[str, list[str]]]:
    """The fields of the description that become QEMU options, with their allowed forms."""
    ports = [port for nic in machine.nics for port in nic.publish]
    return [
        (NAME_PATTERN, [machine.name]),
        (r"[A-Za-z0-9.-]*", [machine.machine_type]),
        (r"[A-Za-z0-9.,+=_-]*", [machine.cpu_model]),
        (r"([0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}", [nic.mac for nic in machine.nics]),
        (r"[A-Za-z0-9_.-]{0,15}", [nic.bridge or "" for nic in machine.nics]),
        (r"[0-9A-Fa-f.:]*", [port.host_address for port in ports]),
    ]


async def _extract(
    path: Path, contents: _Contents, place: Path, name: str, progress: Progress | None
) -> None:
    """Copy all members to *place* and compare their sums."""
    whole = sum(size for _, size in contents.members.values())
    done = 0

    def copy(member: str) -> None:
        nonlocal done
        at, left = contents.members[member]
        digest = hashlib.sha256()
        with open(path, "rb") as source, open(place / member, "xb") as target:
            source.seek(at)
            while left:
                trio.from_thread.check_cancelled()
                data = _read(source, min(PIECE, left), digest)
                target.write(data)
                left -= len(data)
                done += len(data)
                if progress is not None:
                    trio.from_thread.run_sync(progress, done, whole)
        if digest.hexdigest() != contents.sums[member]:
            raise _refused(
                name,
                f"{member} in it is damaged: its SHA-256 is not the one in SHA256SUMS",
                "get it again",
            )

    for member in contents.members:
        if member != SUMS:
            await trio.to_thread.run_sync(copy, member)


async def _settle(contents: _Contents, place: Path, pool: Pool, id: str, name: str) -> Unpacked:
    """Look into what was extracted, then give each file its place."""
    machine = contents.machine
    moves: list[tuple[str, str, bool]] = []
    disks = []
    for disk in machine.disks:
        if disk.kind == "disk":
            member = f"{disk.name}.qcow2"
            found = await images.inspect(place / member, name=f"{member} of {name}", kind="disk")
            if found.format != "qcow2":
                raise _refused(name, f"{member} in it is no qcow2 file", "export the machine again")
            file = volumes.first_file(id, disk.name)
            moves.append((member, file, True))
            changes = {"file": file, "size_bytes": found.size_bytes, "image": None}
            disk = disk.model_copy(update={**changes, "pool": pool.name, "format": "qcow2"})
        else:
            file = f"{volumes.directory_of(id)}/{SEED}"
            disk = disk.model_copy(update={"file": file, "pool": pool.name, "format": "raw"})
        disks.append(disk)
    new = []
    for part in BOOT:
        if getattr(machine, part):
            image = Image(
                id=boot_image_id(id, part),
                name=f"{machine.name[:50].rstrip('-.')}-{part}",
                kind="boot",
                pool=pool.name,
                file=f"{boot_image_id(id, part)}.boot",
                format="raw",
                sha256=contents.sums[part],
                size_bytes=contents.members[part][1],
                file_bytes=contents.members[part][1],
                source=name,
            )
            new.append(image)
            moves.append((part, images.image_file(image), False))
    if VARIABLES in contents.members:
        moves.append((VARIABLES, volumes.variables_file(id), True))
    machine = machine.model_copy(
        update={"id": id, "pool": pool.name, "disks": tuple(disks)}
        | {part: boot_image_id(id, part) for part in BOOT if getattr(machine, part)}
    )

    seeds = [disk for disk in disks if disk.kind == "seed"]
    seed = seed_image(machine) if seeds else b""

    def settle() -> None:
        for disk in seeds:
            (place / SEED).write_bytes(seed)
            moves.append((SEED, disk.file, False))
        for member, file, written in moves:
            publish(pool, place / member, file, written=written)

    await trio.to_thread.run_sync(settle)
    return Unpacked(machine, tuple(new))


async def _clear(place: Path) -> None:
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(lambda: shutil.rmtree(place, ignore_errors=True))


def _truncated(name: str) -> VmInvalidError:
    return _refused(name, "its end is missing", "copy or download it again")


def _refused(name: str, why: str, remedy: str) -> VmInvalidError:
    return VmInvalidError(f"cannot import the machine in {name}", why=why, remedy=remedy)
