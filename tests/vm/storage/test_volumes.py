"""Disks: clones, layers, copies."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import trio

from novacron.data_directory import DataDirectory
from novacron.units import GIB, MIB
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.storage import volumes
from tests.vm.disk_files import (
    CONTENT,
    content,
    imported,
    qcow2_disk,
    qemu_img,
    raw_disk,
    ready_pools,
    write,
)

ROOT = "machines/m/root.qcow2"


@pytest.mark.parametrize("make", [qcow2_disk, raw_disk])
async def test_a_clone_shows_the_image_takes_no_space_and_survives_a_move_of_its_pool(
    make: object, data_directory: DataDirectory, tmp_path: Path
) -> None:
    (tmp_path / "there").mkdir()
    pools = await ready_pools(data_directory, pools={"fast": str(tmp_path / "there")})
    pool = pools.get("fast")
    image = await imported(pools, make(tmp_path / "a.img"), "fast")  # type: ignore[operator]
    assert await volumes.clone_image(pools, image, pool, ROOT, 20 * MIB) == 20 * MIB
    assert await volumes.used_bytes(pool, [ROOT, "machines/m/missing"]) < MIB
    assert content(pool.place(ROOT)) == CONTENT
    pool.path.rename(tmp_path / "elsewhere")
    assert content(tmp_path / "elsewhere" / ROOT) == CONTENT


async def test_a_clone_in_another_pool_needs_the_image_no_more(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    (tmp_path / "there").mkdir()
    pools = await ready_pools(data_directory, pools={"fast": str(tmp_path / "there")})
    image = await imported(pools, qcow2_disk(tmp_path / "a.qcow2"))
    size = await volumes.clone_image(pools, image, pools.get("fast"), ROOT, 1 * GIB)
    shutil.rmtree(data_directory.root / "vm")
    assert size == GIB
    assert content(tmp_path / "there" / ROOT) == CONTENT


async def test_a_disk_smaller_than_its_image_is_refused(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    image = await imported(pools, qcow2_disk(tmp_path / "a.qcow2"))
    with pytest.raises(VmInvalidError, match=r"it holds 8 MiB, and 4 MiB were asked for"):
        await volumes.clone_image(pools, image, pools.get("local"), ROOT, 4 * MIB)
    assert not list(pools.get("local").machines.iterdir())


async def test_layers_keep_what_a_snapshot_was_and_go_when_nobody_needs_them(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    pool = pools.get("local")
    image = await imported(pools, qcow2_disk(tmp_path / "a.qcow2"))
    await volumes.clone_image(pools, image, pool, ROOT)
    files = [ROOT]
    for byte in (1, 2, 3):
        write(pool.place(files[-1]), byte * MIB, 65536, byte)
        files.append(volumes.next_file(files[-1], files))
        await volumes.new_layer(pools, pool, files[-2], files[-1])
    other = volumes.next_file(files[1], files)  # restored, and gone on from there
    await volumes.new_layer(pools, pool, files[1], other)
    assert other == "machines/m/root.4.qcow2"
    write(pool.place(other), 4 * MIB, 65536, 9)
    shown = {file: content(pool.place(file), 0, 8 * MIB) for file in [*files, other]}
    assert len({*shown.values()}) == 4

    parts: list[float] = []
    await volumes.drop_layer(pools, pool, files[1], [files[2], other], parts.append)
    await volumes.drop_layer(pools, pool, files[0], [files[2], other], parts.append)
    await volumes.drop_layer(pools, pool, files[0], [files[2], other])  # again, after a crash
    left = {files[2], files[3], other}
    assert {f"machines/m/{path.name}" for path in pool.place("machines/m").iterdir()} == left
    for file in left:
        assert content(pool.place(file), 0, 8 * MIB) == shown[file]
    assert "images" in qemu_img("info", pool.place(other))
    assert parts[-1] == 1


async def test_a_copy_shares_the_image_alone(data_directory: DataDirectory, tmp_path: Path) -> None:
    pools = await ready_pools(data_directory)
    pool = pools.get("local")
    image = await imported(pools, qcow2_disk(tmp_path / "a.qcow2"))
    await volumes.clone_image(pools, image, pool, ROOT)
    write(pool.place(ROOT), 4 * MIB, 65536, 1)
    await volumes.new_layer(pools, pool, ROOT, "machines/m/root.1.qcow2")
    write(pool.place("machines/m/root.1.qcow2"), 5 * MIB, 65536, 2)
    shown = content(pool.place("machines/m/root.1.qcow2"), 0, 8 * MIB)

    thin, whole = "machines/thin/root.qcow2", "machines/whole/root.qcow2"
    await volumes.copy(pools, pool, "machines/m/root.1.qcow2", pool, thin, image)
    await volumes.copy(pools, pool, "machines/m/root.1.qcow2", pool, whole)
    await volumes.remove_machine(pool, "m")
    assert content(pool.place(thin), 0, 8 * MIB) == shown
    assert await volumes.used_bytes(pool, [thin]) < MIB
    shutil.rmtree(pool.images)
    assert content(pool.place(whole), 0, 8 * MIB) == shown


async def test_disks_grow_and_never_shrink(data_directory: DataDirectory) -> None:
    pools = await ready_pools(data_directory)
    pool = pools.get("local")
    assert await volumes.create_empty(pools, pool, ROOT, 5 * MIB + 1) == 6 * MIB
    assert await volumes.grow(pool, ROOT, GIB) == GIB
    with pytest.raises(VmInvalidError, match="would be lost"):
        await volumes.grow(pool, ROOT, 5 * MIB)
    with pytest.raises(VmInvalidError, match="it has no size"):
        await volumes.create_empty(pools, pool, "machines/m/data.qcow2", 0)
    with pytest.raises(VmConflictError, match="already"):
        await volumes.create_empty(pools, pool, ROOT, MIB)


async def test_who_is_cancelled_leaves_nothing(
    data_directory: DataDirectory, tmp_path: Path, no_leaks: None
) -> None:
    pools = await ready_pools(data_directory)
    pool = pools.get("local")
    image = await imported(pools, qcow2_disk(tmp_path / "a.qcow2"))
    for delay in (0, 0.002, 0.01, 0.03, 0.06):
        with trio.move_on_after(delay) as scope:
            await volumes.clone_image(pools, image, pool, ROOT)
        assert not list(pool.incoming.iterdir())
        assert pool.place(ROOT).exists() <= (not scope.cancelled_caught)
        await volumes.remove_machine(pool, "m")


async def test_a_layer_that_is_removed_may_be_cut_off_at_any_point(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    pool = pools.get("local")
    await volumes.create_empty(pools, pool, ROOT, 64 * MIB)
    write(pool.place(ROOT), 0, 48 * MIB, 1)
    above = volumes.next_file(ROOT)
    await volumes.new_layer(pools, pool, ROOT, above)
    await volumes.grow(pool, above, 96 * MIB)
    write(pool.place(above), MIB, MIB, 2)
    write(pool.place(above), 80 * MIB, MIB, 3)
    shown = content(pool.place(above), 0, 96 * MIB)
    for delay in (0.03, 0.05, 0.07, 0.1, 0.15, 60):
        with trio.move_on_after(delay):
            await volumes.drop_layer(pools, pool, ROOT, [above])
        assert content(pool.place(above), 0, 96 * MIB) == shown
    assert not pool.place(ROOT).exists()


async def test_a_disk_that_was_led_out_of_its_pool_is_not_read(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    pool = pools.get("local")
    await volumes.create_empty(pools, pool, ROOT, MIB)
    secret = tmp_path / "secret"
    secret.write_bytes(CONTENT)
    qemu_img("rebase", "-u", "-f", "qcow2", "-F", "raw", "-b", secret, pool.place(ROOT))
    with pytest.raises(VmInvalidError, match="secret, which is not in the pool local"):
        await volumes.flatten(pools, pool, ROOT, pool, "machines/n/root.qcow2")
