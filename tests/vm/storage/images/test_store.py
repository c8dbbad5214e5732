"""Images that come: what is taken, and what people are told of the rest."""

from __future__ import annotations

import contextlib
import hashlib
import re
import subprocess
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.data_directory import DataDirectory
from novacron.units import MIB
from novacron.vm.errors import VmCapacityError, VmInvalidError
from novacron.vm.spec import NAME_PATTERN
from novacron.vm.storage.drivers import pool_driver
from novacron.vm.storage.images.names import name_from_source
from novacron.vm.storage.images.sums import read_checksum
from tests.vm.disk_files import (
    CONTENT,
    imported,
    qcow2_disk,
    qemu_img,
    raw_disk,
    ready_pools,
)

SUM = hashlib.sha256(b"x").hexdigest()


async def test_an_image_is_kept_under_its_id_with_what_is_known_of_it(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    path = qcow2_disk(tmp_path / "debian-12_generic.qcow2")
    digest = hashlib.sha256(path.read_bytes()).hexdigest()
    image = await imported(pools, path, checksum=f"SHA256:{digest.upper()}")
    assert (image.name, image.kind, image.format) == ("debian-12-generic", "disk", "qcow2")
    assert (image.sha256, image.size_bytes) == (digest, 8 * MIB)
    assert (image.file_bytes, image.source) == (path.stat().st_size, path.name)
    pool = pools.get("local")
    assert (pool.images / image.file).read_bytes() == path.read_bytes()
    assert not list(pool.incoming.iterdir())
    await pool_driver(pools, pool).delete_image(image.id)
    await pool_driver(pools, pool).delete_image(image.id)
    assert not list(pool.images.iterdir())


async def test_holes_of_a_raw_image_stay_holes(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    path = raw_disk(tmp_path / "large.img", 300 * MIB)
    image = await imported(pools, path)
    stored = pools.get("local").images / image.file
    assert image.file.endswith(".raw")
    assert stored.stat().st_size == 300 * MIB
    assert stored.stat().st_blocks * 512 < 3 * MIB
    assert stored.read_bytes() == path.read_bytes()


def _iso(path: Path) -> Path:
    (path.parent / "tree").mkdir()
    (path.parent / "tree" / "file").write_bytes(CONTENT)
    subprocess.run(
        ["genisoimage", "-quiet", "-o", str(path), str(path.parent / "tree")], check=True
    )
    return path


async def test_media_and_kernels_are_images_too(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    medium = await imported(pools, _iso(tmp_path / "install.iso"))
    assert (medium.kind, medium.file) == ("iso", f"{medium.id}.iso")
    (tmp_path / "vmlinuz").write_bytes(b"anything")
    kernel = await imported(pools, tmp_path / "vmlinuz", kind="boot")
    assert (kernel.kind, kernel.name, kernel.file) == ("boot", "vmlinuz", f"{kernel.id}.boot")


def _cut(path: Path, to: int) -> Path:
    with open(path, "r+b") as file:
        file.truncate(to)
    return path


def _converted(path: Path, format: str, *options: str) -> Path:
    qemu_img("convert", "-f", "raw", "-O", format, *options, raw_disk(path.with_name("s")), path)
    return path


def _written(path: Path, data: bytes) -> Path:
    path.write_bytes(data)
    return path


def _overlay(path: Path) -> Path:
    qcow2_disk(path.with_name("base.qcow2"))
    qemu_img("create", "-f", "qcow2", "-b", "base.qcow2", "-F", "qcow2", path)
    return path


def _external(path: Path) -> Path:
    qemu_img("create", "-f", "qcow2", "-o", f"data_file={path}.data", path, "8M")
    return path


def _encrypted(path: Path) -> Path:
    command = (
        "create", "-f", "qcow2", "--object", "secret,id=s,data=x",
        "-o", "encrypt.format=luks,encrypt.key-secret=s,encrypt.iter-time=10", path, "8M",
    )  # fmt: skip
    for _ in range(20):
        # It measures the processor first, and gives up where it got too little of it.
        with contextlib.suppress(subprocess.CalledProcessError):
            qemu_img(*command)
            return path
    qemu_img(*command)
    return path


def _damaged(path: Path) -> Path:
    qcow2_disk(path)
    with open(path, "r+b") as file:
        file.seek(0x30)
        table = int.from_bytes(file.read(8), "big")
        file.seek(table)
        file.seek(int.from_bytes(file.read(8), "big"))
        file.write(bytes(64))
    return path


@pytest.mark.parametrize(
    ("make", "why", "remedy"),
    [
        (lambda p: _written(p, b""), "empty", "copy the file again"),
        (lambda p: _written(p, b"\n<!DOCTYPE html><html>"), "HTML page", "direct link"),
        (lambda p: _written(p, b"404: Not Found\n"), "is text", "the image itself"),
        (
            lambda p: _written(p, b"version https://git-lfs.github.com/spec/v1\noid sha256:1\n"),
            "is text",
            "git lfs pull",
        ),
        (lambda p: _written(p, bytes(MIB)), "no partition table", "--kind disk"),
        (lambda p: _cut(raw_disk(p), 6 * MIB), "truncated: partition 1", "SHA-256"),
        (lambda p: _cut(qcow2_disk(p), 700_000), "truncated", "SHA-256"),
        (lambda p: _cut(qcow2_disk(p), 100), "truncated", "SHA-256"),
        (lambda p: _cut(_iso(p), 600_000), "truncated", "SHA-256"),
        (lambda p: _converted(p, "qed"), "QED", "qemu-img convert -f qed -O qcow2 a.img"),
        (_overlay, "backing file base.qcow2", "qemu-img convert"),
        (_external, "external data file", "qemu-img convert"),
        (_encrypted, "encrypted", "decrypt"),
        (_damaged, "corrupt", "SHA-256"),
        (lambda p: qemu_img("create", "-f", "qcow2", p, "100T") and p, "exceeds the limit", "source"),
    ],
)  # fmt: skip
async def test_what_cannot_be_used_is_refused_with_its_cause_and_the_remedy(
    make: object, why: str, remedy: str, data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    path = make(tmp_path / "a.img")  # type: ignore[operator]
    with pytest.raises(VmInvalidError, match=why) as caught:
        await imported(pools, path)
    assert str(caught.value).startswith("cannot import a.img")
    assert remedy in caught.value.remedy
    pool = pools.get("local")
    assert not [*pool.incoming.iterdir(), *pool.images.iterdir()]


async def test_a_wrong_sum_or_size_keeps_an_image_away(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    path = raw_disk(tmp_path / "a.img")
    with pytest.raises(VmInvalidError, match=f"expected {SUM}"):
        await imported(pools, path, checksum=SUM)
    for size in (path.stat().st_size - 5, path.stat().st_size + 5):
        with pytest.raises(VmInvalidError, match=r"expected \d+ bytes.* (more|only)"):
            await imported(pools, path, size=size)
    with pytest.raises(VmCapacityError, match=r"a\.img"):
        await imported(pools, path, size=2**60)


@pytest.mark.parametrize(
    "text",
    [
        SUM,
        f"  {SUM.upper()}\r\n",
        f"sha256:{SUM}",
        f"SHA-256: {SUM}",
        f"\ufeff{SUM}  debian-12.qcow2\n",
        f"{SUM} *debian-12.qcow2",
        f"SHA256 (debian-12.qcow2) = {SUM}",
        f"{'0' * 64}  other.qcow2\n{SUM}  debian-12.qcow2\n{'1' * 64}  debian-12.qcow2.old\n",
        " ".join(SUM[i : i + 8] for i in range(0, 64, 8)),
        f'"{SUM}"',
    ],
)
def test_a_sum_is_read_as_people_paste_it(text: str) -> None:
    assert read_checksum(text, "debian-12.qcow2") == SUM


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "empty"),
        (SUM[:-1], "64 hexadecimal"),
        (SUM + SUM[:32], "SHA-384"),
        (SUM[:32], "MD5"),
        (f"{SUM}  a\n{'0' * 64}  b\n", "2 checksums"),
    ],
)
def test_what_is_no_sum_is_refused(text: str, why: str) -> None:
    with pytest.raises(VmInvalidError, match=why):
        read_checksum(text)


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("debian-12-generic-amd64.qcow2", "debian-12-generic-amd64"),
        ("https://example.com/a/jammy%20server.img?x=/y.iso", "jammy-server"),
        ("C:\\Users\\me\\win_10.raw", "win-10"),
        ("https://example.com/", "image"),
        ("Größe.iso", "Gr-e"),
        ("shop-1.2.raw.tar.xz", "shop-1.2"),
        ("disk.qcow2.img", "disk"),
    ],
)
def test_a_name_is_made_of_where_it_came_from(source: str, name: str) -> None:
    assert name_from_source(source) == name


@given(st.text())
def test_every_source_gives_a_name_that_machines_could_have(source: str) -> None:
    assert re.fullmatch(NAME_PATTERN, name_from_source(source))
