"""Pools: what is theirs is made, what is wrong with one disturbs no other."""

from __future__ import annotations

import os
import re
import threading
from pathlib import Path

import pytest
import trio

from novacron.data_directory import DataDirectory
from novacron.environment.identity import encode_identity
from novacron.parsing.text import format_size
from novacron.units import GIB, NodeId
from novacron.vm.errors import VmCapacityError, VmNotFoundError, VmUnavailableError
from novacron.vm.storage import pool_threads
from novacron.vm.storage import pools as module
from novacron.vm.storage.pools import Pools
from tests.vm.disk_files import imported, raw_disk, ready_pools, settings
from tests.waiting import DEADLINE


async def test_what_never_became_whole_goes_and_the_rest_stays(
    data_directory: DataDirectory,
) -> None:
    pool = (await ready_pools(data_directory)).get("local")
    for place in (pool.incoming, pool.images, pool.vms):
        (place / "x").mkdir()
        (place / "x" / "y").touch()
        (place / "z").touch()
    await ready_pools(data_directory)
    assert [len(list(place.iterdir())) for place in (pool.incoming, pool.images, pool.vms)] == [
        0,
        2,
        2,
    ]


async def test_nodes_that_share_a_pool_leave_each_others_unfinished_files(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    one, other = "11111111-1111-4111-8111-111111111111", "22222222-2222-4222-8222-222222222222"
    names = {}
    for id in (one, other, one):
        data_directory.identity.write_bytes(encode_identity(NodeId(id), 1.0))
        pools = await ready_pools(
            data_directory, pools={"shared": str(shared)}, shared_pools=("shared",)
        )
        names[id] = pools.get("shared").new_temp_path()
        names[id].mkdir()
    assert sorted(shared.joinpath("incoming").iterdir()) == sorted(names.values())


async def test_a_pool_that_is_missing_is_reported_and_the_others_work(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    (tmp_path / "file").touch()
    pools = Pools(
        settings(
            pools={
                "gone": str(tmp_path / "gone"),
                "file": str(tmp_path / "file"),
                "relative": "a/b",
                "local": str(tmp_path),
            },
            shared_pools=("nowhere",),
        ),
        data_directory,
    )
    text = "\n".join(sorted(map(str, await pools.prepare())))
    assert "pool file: " in text
    assert re.search(f"{re.escape(str(tmp_path / 'gone'))} .*mounted", text)
    assert re.search(r"a/b .*absolute", text)
    assert re.search(r"pool local: .*reserved", text)
    assert "vm.shared_pools, but" in text
    assert text.count("\n") == 4
    assert not (tmp_path / "gone").exists()
    await pools.require_space(pools.get("local"), 1, "x")
    with pytest.raises(VmUnavailableError, match="mounted"):
        await pools.require_space(pools.get("gone"), 1, "x")
    (tmp_path / "gone").mkdir()  # mounted since
    await pools.require_space(pools.get("gone"), 1, "x")
    assert pools.unusable_at_start.keys() == {"gone", "file", "relative"}
    with trio.fail_after(DEADLINE):
        await pools.wait_usable("gone")


async def test_an_unknown_pool_is_answered_with_those_that_there_are(
    data_directory: DataDirectory,
) -> None:
    pools = await ready_pools(data_directory)
    with pytest.raises(VmNotFoundError, match=r"pool fast.*: local"):
        pools.get("fast")


async def test_the_reserve_is_left_alone(data_directory: DataDirectory, small_disk: Path) -> None:
    pools = Pools(
        settings(pools={"small": str(small_disk)}, reserved_disk_bytes=600_000), data_directory
    )
    await pools.prepare()
    small = pools.get("small")
    space = await pools.space(small)
    assert space.free_bytes <= space.size_bytes == 1024**2
    await pools.require_space(small, 300_000, "image a")
    with pytest.raises(
        VmCapacityError,
        match=r"image a .*small on this node: 488\.3 KiB",
    ):
        await pools.require_space(small, 500_000, "image a")


async def test_a_full_disk_is_said_and_leaves_nothing(
    data_directory: DataDirectory, small_disk: Path, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory, pools={"small": str(small_disk)})
    path = raw_disk(tmp_path / "a.img", content=os.urandom(2 * 1024**2))
    with pytest.raises(VmCapacityError, match="No space left on device"):
        await imported(pools, path, "small")
    assert not list(pools.get("small").incoming.iterdir())


async def test_a_directory_that_does_not_answer_holds_nobody_for_ever(
    data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:

    pools = await ready_pools(data_directory)
    over = threading.Event()
    monkeypatch.setattr(pool_threads, "TIMEOUT_SECONDS", 0.05)
    monkeypatch.setattr(module, "read_pool_disk_space", lambda pool: over.wait(DEADLINE))
    try:
        for _ in range(4):
            with pytest.raises(VmUnavailableError, match="not responding"):
                await pools.space(pools.get("local"))
    finally:
        over.set()


async def test_qemu_can_read_images_and_nobody_else_finds_them(
    data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    image = await imported(pools, raw_disk(tmp_path / "a.img"))
    directory = pools.get("local").images
    assert (directory / image.file).stat().st_mode & 0o777 == 0o644
    assert directory.stat().st_mode & 0o777 == 0o711


def test_sizes_are_said_as_qemu_says_them() -> None:
    assert [format_size(size) for size in (0, 1023, 1024, 1536 * 1024**2, GIB * 1024, 2**60)] == [
        "0 bytes",
        "1023 bytes",
        "1 KiB",
        "1.5 GiB",
        "1 TiB",
        "1.049e+06 TiB",
    ]
