"""Pools that the node or its VMs cannot write to."""

import os
import subprocess
from pathlib import Path

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.orchestration.checks.doctor import pools as checks
from novacron.orchestration.checks.doctor.pools import check_pool, check_pool_free_space
from novacron.vm.storage.pool import Pool, Space
from novacron.vm.storage.pool_identity import create_identity
from novacron.vm.storage.pools import Pools
from tests.prerequisites import tmpfs

UNIT = "novacron.service"
GIB = 1024**3


async def check(data, launcher, path, unit=None, reserved_bytes=0):
    pools = Pools(VmSettings(pools={"fast": str(path)}), data)
    return await check_pool(pools, pools.get("fast"), launcher, reserved_bytes, unit)


@pytest.fixture
def path(data):
    found = data.root / "fast"
    found.mkdir()
    return found


async def mount(*arguments):
    await trio.run_process(["mount", *map(str, arguments)])


async def test_a_writable_pool_is_left_as_it_was(data, launcher, path):
    create_identity(path)
    assert (await check(data, launcher, path)).code in ("", "pool.low_space")
    assert list(path.glob("*/*")) == []


async def test_a_new_pool_stays_empty_since_it_may_be_a_mount_point(data, launcher, path):
    assert (await check(data, launcher, path)).code in ("", "pool.low_space")
    assert list(path.iterdir()) == []


async def test_the_next_start_removes_what_a_killed_check_left(data, path):
    pools = Pools(VmSettings(pools={"fast": str(path)}), data)
    pools.get("fast").new_scratch_path().mkdir()
    (foreign := path / ".scratch..notes").mkdir()
    await pools.prepare()
    assert list(path.iterdir()) == [foreign]


async def test_a_new_pool_with_a_directory_of_another_user(data, launcher, path, monkeypatch):
    (path / "images").mkdir()
    access = os.access  # Root may write anywhere.
    monkeypatch.setattr(os, "access", lambda at, mode: at != path / "images" and access(at, mode))
    assert (await check(data, launcher, path)).code == "pool.permission"


async def test_a_pool_that_is_not_there(data, launcher):
    assert (await check(data, launcher, "/absent/pool", UNIT)).code == "pool.missing"
    assert (await check(data, launcher, "/home/absent")).code == "pool.missing"
    assert (await check(data, launcher, "/home/absent", UNIT)).code == "pool.hidden"
    assert (await check(data, launcher, "relative")).code == "pool.unusable"


@pytest.mark.root("mounts a file system")
@pytest.mark.parametrize("used", [False, True])
async def test_a_sandbox_is_told_from_a_read_only_file_system(data, launcher, used):
    with tmpfs(data.root / "my 100%", "1m") as path:
        if used:
            create_identity(path)
        assert (await check(data, launcher, path, UNIT)).status == "ok"
        await mount("-o", "remount,bind,ro", path)  # As ProtectSystem= does it.
        found = await check(data, launcher, path, UNIT)
        assert found.code == "pool.sandbox"
        assert found.commands[0] == f"chown root: '{path}'"
        printed = await trio.run_process(
            found.commands[2].replace("> /etc", "# /etc"), shell=True, capture_stdout=True
        )
        assert printed.stdout.decode() == f'[Service]\nReadWritePaths="-{path}%"\n'
        assert found.commands[2].endswith("> /etc/systemd/system/novacron.service.d/pool-fast.conf")
    with tmpfs(data.root / "read-only", "1m") as path:
        await mount("-o", "remount,ro", path)
        assert (await check(data, launcher, path, UNIT)).code == "pool.read_only"


async def test_a_pool_of_another_user(data, launcher, path):
    path.chmod(0o555)
    data.root.chmod(0o711)
    as_root = os.geteuid() == 0
    if as_root:
        os.seteuid(65534)
    try:
        found = await check(data, launcher, path)
    finally:
        if as_root:
            os.seteuid(0)
    assert found.code == "pool.permission"
    assert found.commands[0].startswith("chown ")
    await trio.run_process(["sh", "-nc", "\n".join(found.commands)])


@pytest.mark.root("runs QEMU as another user")
async def test_a_pool_that_the_vms_user_cannot_reach(data, launcher, tmp_path):
    found = await check(data, launcher, tmp_path)
    assert (found.status, found.code) == ("failed", "pool.vm_access")
    assert "chmod o+x" in found.remedy
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("said", "code"),
    [("Read-only file system", "pool.launcher_sandbox"), ("Permission denied", "pool.vm_access")],
)
async def test_a_pool_that_the_launchers_unit_keeps_from_vms(
    data, launcher, path, monkeypatch, said, code
):
    real = checks.probe

    async def refused(launcher, *argv, directory):
        return await real(launcher, "echo", f"touch: cannot touch 'vm': {said}")

    monkeypatch.setattr(checks, "probe", refused)
    assert (await check(data, launcher, path)).code == code


async def test_a_full_pool(data, launcher, path):
    assert (await check(data, launcher, path, reserved_bytes=2**62)).code == "pool.full"


async def test_a_pool_without_a_free_byte(data, launcher):
    with tmpfs(data.root / "small", "64k") as path:
        fill = ["dd", "if=/dev/zero", f"of={path}/filler"]
        await trio.run_process(fill, check=False, stderr=subprocess.DEVNULL)
        assert (await check(data, launcher, path)).code == "pool.full"


def test_a_pool_that_runs_low():
    pool = Pool("fast", Path("/srv"))
    assert check_pool_free_space(pool, Space(1000 * GIB, 20 * GIB), GIB).code == "pool.low_space"
    assert check_pool_free_space(pool, Space(1000 * GIB, 200 * GIB), GIB) is None
