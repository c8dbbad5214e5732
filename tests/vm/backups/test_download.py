"""A file comes from `restic restore`, whose failures never pass for a file of the right size."""

import errno
import os
import signal
import stat
import sys
from contextlib import suppress

import psutil
import pytest
import trio

from novacron.units import MIB
from novacron.vm.backups.download import Download
from novacron.vm.backups.messages import BackupDamagedError
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.qemu_host import until
from tests.vm.backups.repositories import damage_largest_pack, leave_lock, lock_files, shell
from tests.vm.backups.vaults import begin, opened

DATA = os.urandom(3 * MIB)
POWERLESS = "setpriv --inh-caps=-all --bounding-set=-all"


@pytest.fixture
async def pool(vault, tmp_path):
    await begin(vault, "first", data=DATA)
    (tmp_path / "pool").mkdir()
    return tmp_path / "pool"


def on_restore(tmp_path, line="true"):
    """Run *line* before each `restic restore`; return a function that lists the reading calls."""
    wrapper, log = tmp_path / "bin/restic", tmp_path / "calls"
    head, real = wrapper.read_text().replace("\nexec", "\n", 1).split("\n", 1)
    note = f"for one; do case $one in restore|dump) echo $one >>{log};; esac; done"
    hook = f'case " $* " in *" restore "*) {line};; esac'
    wrapper.write_text(f"{head}\nreal() {{ {real} }}\n{note}\n{hook}\nexec {real}")
    return lambda: log.read_text().split()


async def download(vault, pool, name="first.raw", size_bytes=3 * MIB, progress=lambda done: None):
    await Download(vault, await vault.index(), name, size_bytes, progress).write_to(pool / "disk")
    assert os.listdir(pool) == ["disk"]
    return (pool / "disk").read_bytes()


async def test_one_restore_writes_the_file_and_its_snapshot_sets_no_metadata(vault, pool, tmp_path):
    old = tmp_path / "old.raw"
    old.write_bytes(DATA)
    old.chmod(0o777)
    os.utime(old, (1, 1))
    shell(tmp_path / "vault", "restic backup -q old.raw", tmp_path)
    snapshots = {*os.listdir(tmp_path / "vault/snapshots")}
    index, calls = await vault.index(), on_restore(tmp_path)
    [index.snapshots["old.raw"]] = snapshots - {*index.snapshots.values()}
    await Download(vault, index, "old.raw", len(DATA), print).write_to(pool / "disk")
    found = (pool / "disk").stat()
    assert ((pool / "disk").read_bytes(), calls()) == (DATA, ["restore"])
    assert not found.st_mode & stat.S_IXUSR
    assert found.st_mtime >= index.files[0].created_at - 1


async def test_a_wrong_size_and_a_damaged_pack_are_errors(vault, pool, tmp_path):
    with pytest.raises(BackupDamagedError, match="wrong size"):
        await download(vault, pool, size_bytes=len(DATA) + 1)
    (pool / "disk").unlink()
    damage_largest_pack(tmp_path / "vault")
    with pytest.raises(BackupDamagedError):
        await download(vault, pool)


async def test_dump_is_asked_for_another_copy_of_a_damaged_chunk(vault, pool, tmp_path):
    said = "ignoring error for /first.raw: ciphertext verification failed"
    calls = on_restore(tmp_path, f"echo '{said}' >&2; exec sleep infinity")
    assert (await download(vault, pool), calls()) == (DATA, ["restore", "dump"])


async def test_a_name_that_is_a_pattern_is_not_restored(vault, pool, tmp_path):
    await begin(vault, "[a]", data=DATA)
    calls = on_restore(tmp_path)
    assert (await download(vault, pool, "[a].raw"), calls()) == (DATA, ["dump"])


async def test_the_lock_of_an_unknown_host_stops_no_download(vault, pool, tmp_path):
    await leave_lock(opened(tmp_path, cache="namesake"), tmp_path)
    assert await download(vault, pool) == DATA


@pytest.mark.root("drops capabilities")
async def test_restic_cannot_replace_the_file_and_a_crash_leaves_nothing(vault, pool, tmp_path):
    left = tmp_path / "crashed/incoming/.restore"
    left.mkdir(parents=True)
    replace = f"{POWERLESS} ln -sf elsewhere {pool}/disk.partial/first.raw 2>/dev/null"
    calls = on_restore(tmp_path, f"cp -a {pool}/disk.partial {left}; {replace} && exit 1")
    assert (await download(vault, pool), calls()) == (DATA, ["restore"])
    assert os.listdir(left) == ["disk.partial"]
    script = (
        "import pathlib, sys; from novacron.vm.storage import pool;"
        "pool.remove_leftovers(pool.Pool('local', pathlib.Path(sys.argv[1])))"
    )
    await trio.run_process([*POWERLESS.split(), sys.executable, "-c", script, left.parents[1]])
    assert not left.exists()


@pytest.mark.parametrize("count", [1, 2])
async def test_a_refused_owner_is_no_failure_if_it_is_the_only_one(vault, pool, tmp_path, count):
    said = "ignoring error for /first.raw: Lchown: lchown first.raw: operation not permitted"
    end = f"Fatal: There were {count} errors"
    on_restore(tmp_path, f"real \"$@\"; printf '{said}\\n{end}\\n' >&2; exit 1")
    if count == 1:
        assert await download(vault, pool) == DATA
    else:
        with pytest.raises(VmUnavailableError):
            await download(vault, pool)


@pytest.mark.root("gives a folder to another group")
async def test_a_pools_group_that_the_sandbox_does_not_map_is_no_failure(vault, pool, monkeypatch):
    refused = []

    def refuse(descriptor, user, group):
        refused.append(group)
        raise OSError(errno.EINVAL, "Invalid argument")

    os.chown(pool, -1, 65534)
    pool.chmod(0o2700)
    monkeypatch.setattr(os, "fchown", refuse)
    assert (await download(vault, pool), refused) == (DATA, [65534])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
async def test_a_restore_holds_a_lock_and_fails_if_interrupted(vault, pool, tmp_path, number):
    pack = max(tmp_path.glob("vault/data/*/*"), key=lambda path: path.stat().st_size)
    # At 64 KiB/s, restic reads for most of a minute.
    on_restore(tmp_path, 'set -- "$@" --limit-download=64')
    done = []

    def is_reading():
        with suppress(psutil.Error):
            files = psutil.Process(vault._restic._process.pid).open_files()
            return any(one.path.endswith(pack.name) for one in files)

    async def fail():
        with pytest.raises(VmUnavailableError):
            await download(vault, pool, progress=done.append)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail)
        await until(is_reading)
        await until(lambda: any(done))
        assert max(done) < len(DATA)
        assert lock_files(tmp_path / "vault")
        vault._restic._process.send_signal(number)
    assert os.listdir(pool) == []


@pytest.mark.root("mounts a small file system")
async def test_a_full_pool_does_not_pass_for_a_full_target(vault, pool):
    await trio.run_process(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", pool])
    try:
        with pytest.raises(OSError, match="No space left"):
            await download(vault, pool)
    finally:
        await trio.run_process(["umount", "--lazy", pool])
