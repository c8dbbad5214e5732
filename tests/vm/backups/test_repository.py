"""Real restic on a directory, S3 and SFTP: what is listed, what is freed, and how it fails."""

import hashlib
import os
import signal
import socket
from pathlib import Path

import psutil
import pytest
import trio

from bench.lab.netns import Lab
from novacron.units import MIB
from novacron.vm.backups import reserve, restic
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmInvalidError,
    VmNotFoundError,
)
from tests.lab.privilege import needs_lab
from tests.orchestration.qemu_host import until
from tests.vm.backups.repositories import (
    PASSWORD,
    damage_largest_pack,
    isolate_restic,
    leave_lock,
    lock_files,
    quick_repository,
    shell,
)
from tests.vm.backups.servers import start_s3, start_sftp
from tests.vm.backups.vaults import back_up, begin, opened


@pytest.mark.slow
async def test_a_deletion_frees_only_what_no_backup_needs(vault, tmp_path):
    shell(tmp_path / "vault", "echo foreign | restic backup --stdin")
    first = await back_up(vault, "first", data=os.urandom(MIB))
    await begin(vault, "interrupted")
    second = await back_up(vault, "second", first)
    running = await begin(vault, "running", second)
    assert (await vault.index()).backups == [first, second]

    await vault.delete(await vault.index(), [first])
    index = await vault.index()
    assert set(index.snapshots) == {"first.raw", "second.raw", "second.json", "running.raw"}
    await vault.delete(index, [second])
    assert sum(pack.stat().st_size for pack in tmp_path.glob("vault/data/*/*")) < MIB
    with pytest.raises(VmConflictError, match="previous backup was deleted"):
        await vault.commit(running, b"{}", [second])
    assert (await vault.index()).backups == []
    assert shell(tmp_path / "vault", "restic dump --path /stdin latest stdin") == "foreign\n"


@pytest.mark.slow
async def test_a_manifest_that_cannot_be_listed_keeps_its_files(vault, tmp_path):
    await back_up(vault, "first")
    second = await back_up(vault, "second")
    index = await vault.index()
    listed = tmp_path / "vault/snapshots" / index.snapshots["first.json"]
    content = listed.read_bytes()
    listed.unlink()
    # Under its right name, or restic would retry for a minute.
    noise = listed.with_name(hashlib.sha256(content[::-1]).hexdigest())
    noise.write_bytes(content[::-1])
    with pytest.raises(VmInvalidError, match="damaged"):
        await vault.delete(index, [second])
    noise.unlink()
    listed.write_bytes(content)
    assert await vault.read(await vault.index(), "first.raw") == b"data"


async def test_a_wrong_password_and_a_missing_repository_are_named(vault, tmp_path):
    assert not await vault.open(create=True)
    with pytest.raises(VmInvalidError, match="wrong password"):
        await opened(tmp_path, password="other").open(create=True)
    with pytest.raises(VmNotFoundError, match="mounted"):
        await opened(tmp_path, url=str(tmp_path / "unmounted")).open(create=False)


async def test_input_that_ends_early_or_fails_is_no_success(vault):
    async def failing(send):
        await send(b"half")
        raise VmError("cannot read the disk")

    with pytest.raises(VmError, match="cannot read the disk"):
        await vault.store("file", 8, failing, [])
    with pytest.raises(VmError, match="all 8 bytes"):
        await vault.store("file", 8, b"half", [])


@pytest.mark.slow
async def test_a_damaged_pack_is_found(vault, tmp_path):
    await back_up(vault, "first", data=os.urandom(MIB))
    await vault.check()
    damage_largest_pack(tmp_path / "vault")
    with pytest.raises(VmInvalidError, match="damaged"):
        await vault.read(await vault.index(), "first.raw")
    with pytest.raises(VmInvalidError, match="damaged"):
        await vault.check()


@pytest.mark.slow
async def test_a_lock_is_waited_for_until_its_process_is_killed(vault, tmp_path):
    first, notes = await back_up(vault, "first"), []

    async def endless(send):
        while True:
            await send(b"data")
            await trio.sleep(0.05)

    async def store():
        with pytest.raises(VmError, match="killed by signal 9"):
            await vault.store("endless", 0, endless, [])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(store)
        await until(lambda: lock_files(tmp_path / "vault"))
        [process] = [one for one in psutil.Process().children() if one.name() == "restic"]
        assert PASSWORD not in " ".join(process.cmdline())
        assert Path(f"/proc/{process.pid}/oom_score_adj").read_text() == "1000\n"
        nursery.start_soon(opened(tmp_path, notes.append).delete, await vault.index(), [first])
        await until(lambda: len(notes) > 1)
        assert (await vault.index()).backups == [first]
        process.send_signal(signal.SIGKILL)
    assert (await vault.index()).files == []


@pytest.mark.slow
@pytest.mark.root("mounts a small file system")
async def test_a_full_or_read_only_target_keeps_its_backups(vault, tmp_path):
    folder = tmp_path / "vault"
    await trio.run_process(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", folder])
    try:
        quick_repository(folder)
        first = await back_up(vault, "first")
        with pytest.raises(VmCapacityError):
            await back_up(vault, "second", data=os.urandom(4 * MIB))
        await trio.run_process(["mount", "-o", "remount,ro", folder])
        index = await vault.index()
        assert index.backups == [first]
        assert await vault.read(index, "first.raw") == b"data"
    finally:
        await trio.run_process(["umount", "--lazy", folder])


@pytest.fixture
def namespace(tmp_path, monkeypatch):
    with Lab() as lab:
        found = lab.namespace("vault")
        isolate_restic(tmp_path, monkeypatch, found)
        yield found


async def test_a_snapshot_that_is_deleted_during_a_listing_is_no_damage(vault, monkeypatch):
    first, run, warnings = (
        await back_up(vault, "first"),
        vault._restic.run,
        ["0123abcd", "4567cdef"],
    )

    async def run_during_deletions(*arguments, **more):
        output = await run(*arguments, **more)
        if warnings:
            vault._restic.warnings = f'Ignoring "{warnings.pop()}", could not load snapshot'
        return output

    monkeypatch.setattr(vault._restic, "run", run_during_deletions)
    index = await vault.index()
    assert (index.backups, index.unreadable) == ([first], [])


@needs_lab
@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "secret", "cause"),
    [
        (start_s3, "s3_secret_key", "signature|Access Denied"),
        (start_sftp, "ssh_known_hosts", "[Hh]ost key"),
    ],
)
async def test_a_server_holds_backups(namespace, tmp_path, start, secret, cause):
    fields = start(namespace, tmp_path)
    vault, data = opened(tmp_path, **fields), os.urandom(MIB)
    assert await vault.open(create=True) == (start is start_s3)
    first = await back_up(vault, "first", data=data)
    index = await vault.index()
    assert index.backups == [first]
    assert await vault.read(index, "first.raw") == data
    assert await vault.free_bytes() is None  # Neither S3 nor rclone's server can tell.
    files = vault._restic.files
    assert await files.sizes(reserve.FOLDER) == {f"{reserve.FOLDER}/0": MIB}
    await reserve.release(files)
    assert await files.sizes(reserve.FOLDER) == {}
    await leave_lock(vault, tmp_path)
    await vault.delete(index, [first])
    assert await files.sizes("snapshots") == await files.sizes("locks") == {}
    with pytest.raises(VmError, match=cause):
        await opened(tmp_path, **fields | {secret: "wrong"}).open(create=True)


@needs_lab
@pytest.mark.slow
async def test_a_silent_server_ends_the_call(namespace, tmp_path, monkeypatch):
    monkeypatch.setattr(restic, "STALL_SECONDS", 0.5)
    with namespace.entered():
        silent = socket.create_server(("127.0.0.1", 9000))
    keys = {"s3_access_key_id": "id", "s3_secret_key": "key"}
    with silent, pytest.raises(VmError, match="no progress"):
        await opened(tmp_path, url="s3:http://127.0.0.1:9000/vault", **keys).index()


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"url": "s3:https://s3.example/bucket"}, "access key"),
        ({"url": "s3:https://me:hunter2@s3.example/bucket"}, "unsupported"),
        ({"url": "sftp:me@host:/path"}, "private key"),
        ({"url": "sftp:me@-oOption=x:/path"}, "unsupported"),
        ({"url": "rclone:remote:path"}, "unsupported"),
        ({"url": "backups"}, "absolute path"),
        ({"url": "/mnt/backup", "s3_region": "eu"}, "does not apply"),
        ({"url": "/mnt/backup", "password": "hunter2\0"}, "NUL"),
    ],
)
async def test_an_unfit_location_is_refused_before_restic_runs(fields, cause, monkeypatch):
    monkeypatch.setenv("PATH", "")
    with pytest.raises(VmInvalidError, match=cause) as refusal:
        await opened(Path("/nonexistent"), **fields).open(create=True)
    assert "hunter2" not in str(refusal.value)
