"""Small files that look like what people import, and pools to put them in."""

from __future__ import annotations

import contextlib
import struct
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.units import MIB
from novacron.vm.spec import Image
from novacron.vm.storage.images.incoming import receive
from novacron.vm.storage.images.store import accept
from novacron.vm.storage.pools import Pools

CONTENT = bytes(range(256)) * 4096


def settings(**changes: object) -> VmSettings:
    return VmSettings.model_validate({"reserved_disk_bytes": 0, **changes})


async def ready_pools(data: DataDirectory, **changes: object) -> Pools:
    pools = Pools(settings(**changes), data)
    assert await pools.prepare() == []
    for pool in pools.all():
        await pools.check(pool)  # A new pool is initialized by its first change.
    return pools


def qemu_img(*arguments: str | Path) -> str:
    return subprocess.run(
        ["qemu-img", *map(str, arguments)], check=True, capture_output=True, text=True
    ).stdout


def partition_table(first: int, sectors: int, kind: int = 0x83) -> bytes:
    """An MBR with one partition."""
    entry = struct.pack("<B3xB3xII", 0x80, kind, first, sectors)
    return bytes(446) + entry + bytes(48) + b"\x55\xaa"


def raw_disk(path: Path, size: int = 8 * MIB, content: bytes = CONTENT) -> Path:
    """A raw disk with one partition that begins with *content* at its first mebibyte."""
    with open(path, "wb") as file:
        file.write(partition_table(2048, size // 512 - 2048))
        file.seek(MIB)
        file.write(content)
        file.truncate(size)
    return path


def qcow2_disk(path: Path, size: int = 8 * MIB, *options: str, content: bytes = CONTENT) -> Path:
    raw = raw_disk(path.with_suffix(".source"), size, content)
    qemu_img("convert", "-f", "raw", "-O", "qcow2", *options, raw, path)
    raw.unlink()
    return path


def content(
    path: Path, start: int = MIB, length: int = len(CONTENT), format: str = "qcow2"
) -> bytes:
    """What the disk shows, read by qemu-img."""
    target = path.with_name(path.name + ".shown")
    qemu_img("convert", "-U", "-f", format, "-O", "raw", path, target)
    try:
        with open(target, "rb") as file:
            file.seek(start)
            return file.read(length)
    finally:
        target.unlink()


def write(path: Path, start: int, length: int, byte: int) -> None:
    """As a guest would."""
    subprocess.run(
        ["qemu-io", "-f", "qcow2", "-c", f"write -P {byte} {start} {length}", str(path)],
        check=True,
        capture_output=True,
    )


@contextlib.contextmanager
def opened_by_qemu(path: Path, format: str, *options: str) -> Iterator[None]:
    """Hold the locks of a running VM. qemu-io prompts once it has them."""
    command = ["qemu-io", "-f", format, *options, str(path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.read(len(b"qemu-io>")) == b"qemu-io>"
        yield


async def chunks(path: Path, size: int = 100_000) -> AsyncIterator[bytes]:
    with open(path, "rb") as file:
        while data := file.read(size):
            yield data


async def imported(
    pools: Pools, path: Path, pool: str = "local", size: int = 0, **options: object
) -> Image:
    received = await receive(pools, pools.get(pool), chunks(path), path.name, size=size)
    return await accept(pools, received, **options)  # type: ignore[arg-type]
