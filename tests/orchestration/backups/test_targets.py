"""What two nodes report of a backup target: its damage, its locks, and who can use it."""

import shutil
import socket

import pytest

from novacron.orchestration.backups import process_copies
from novacron.orchestration.backups.probes import Probe, Survey
from novacron.orchestration.backups.process_copies import RESTIC_PROCESSES
from novacron.orchestration.backups.requests import UnlockBackupTarget, VerifyBackup
from novacron.orchestration.checks.doctor.backup_targets import judge_target, target_checks
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnresponsiveError,
)
from tests.orchestration.backups.nodes import back_up, disks, listed, restored
from tests.orchestration.qemu_host import create, do, failure, until
from tests.vm.backups.repositories import leave_lock, lock_files, locked, zero_trees
from tests.vm.backups.vaults import opened

UNLOCK = UnlockBackupTarget(target="vault")
UNLOCK_HOST = UnlockBackupTarget(target="vault", host=socket.gethostname())


async def vault_of(parts):
    library = parts.backups.locks._library
    return library.repository(await library.find_target("vault"))


async def finding(parts):
    await vault_of(parts)
    return await (await target_checks(parts.backups.probes))["backup target vault"]()


async def test_verify_finds_damage_that_the_cache_of_the_node_hides(a, tmp_path):
    await create(a, "db", start=False)
    await back_up(a)
    await do(a, a.backups.verification.verify, VerifyBackup(target="vault", source="db"))
    zero_trees(tmp_path / "vault")
    for source in ("db", None):
        request = VerifyBackup(target="vault", source=source)
        error = await failure(a, await a.backups.verification.verify(request, "test"))
        assert error["code"] == VmInvalidError.code


async def test_a_nodes_lock_is_removed_once_its_restic_has_ended(members, a, b, tmp_path):
    b.stop_work("clear the locks of ended restic processes")
    await create(a, "db", start=False)
    async with locked(await vault_of(b), tmp_path):
        [kept] = (await do(a, a.backups.locks.unlock, UNLOCK))["kept"]
        assert (kept["node"], kept["state"]) == ("b", "running")
        error = await failure(a, await a.backups.locks.unlock(UNLOCK_HOST, "test"))
        assert error["code"] == VmConflictError.code
        assert (await finding(a)).status == "ok"
    await back_up(a)  # a asks b.
    assert lock_files(tmp_path / "vault") == []

    await leave_lock(await vault_of(b), tmp_path)
    await members[1].stop()
    assert await restored(a) == disks(a)
    assert len(lock_files(tmp_path / "vault")) == 1
    await members[1].boot()
    await until(lambda: not lock_files(tmp_path / "vault"), "the removal of the lock")


async def test_a_restored_node_removes_its_lock_only_on_the_same_host(
    members, a, b, tmp_path, monkeypatch
):
    b.stop_work("clear the locks of ended restic processes")
    await leave_lock(await vault_of(b), tmp_path)
    await until(lambda: b.context.cluster.view(RESTIC_PROCESSES), "the copy of the record")
    await members[1].stop()
    shutil.rmtree(b.context.data.root / "vm" / "restic-processes")
    (tmp_path / "machine-id").write_text("of other hardware")
    with monkeypatch.context() as patch:
        patch.setattr(process_copies, "MACHINE_ID", tmp_path / "machine-id")
        await members[1].boot()
        b = members[1].parts
        await until(lambda: b.context.cluster.view(RESTIC_PROCESSES), "the cluster's records")
        [kept] = (await do(b, b.backups.locks.unlock, UNLOCK))["kept"]
        assert kept["state"] == "unknown"
        await members[1].stop()
    await members[1].boot()
    await until(lambda: not lock_files(tmp_path / "vault"), "the removal of the lock")
    await until(lambda: not a.context.cluster.view(RESTIC_PROCESSES), "the removal of the copy")


async def test_an_unknown_hosts_lock_is_reported_and_removed_only_with_unlock_host(a, tmp_path):
    await leave_lock(opened(tmp_path), tmp_path)
    found = await finding(a)
    assert found.code == "backup_target.locked"
    assert found.commands == (f"novacron backup target unlock vault --host {UNLOCK_HOST.host}",)
    result = await do(a, a.backups.locks.unlock, UNLOCK)
    assert (result["removed"], result["kept"][0]["host"]) == ([], UNLOCK_HOST.host)
    mistyped = UnlockBackupTarget(target="vault", host="no-such-host")
    error = await failure(a, await a.backups.locks.unlock(mistyped, "test"))
    assert error["code"] == VmNotFoundError.code
    assert len((await do(a, a.backups.locks.unlock, UNLOCK_HOST))["removed"]) == 1
    assert (await finding(a)).status == "ok"


async def test_the_doctor_tries_a_target_from_every_node(members, a, b, tmp_path, monkeypatch):
    await vault_of(b)
    assert (await finding(a)).summary.startswith("usable from a, b, ")
    probe, unmounted = Repository.probe, opened(tmp_path, url=str(tmp_path / "unmounted"))
    with monkeypatch.context() as patch:
        patch.setattr(Repository, "probe", lambda one: probe(unmounted if one.node == "b" else one))
        found = await finding(a)
    assert (found.status, found.code) == ("failed", "backup_target.unusable")
    assert found.summary.startswith("b cannot use it")
    await members[1].stop()
    assert (await finding(a)).code == "backup_target.unchecked"
    shutil.rmtree(tmp_path / "vault")
    assert (await finding(a)).code == "backup_target.unusable"


@pytest.mark.parametrize(
    ("other", "code"),
    [
        (Probe(repository="1"), ""),
        (Probe(repository="2"), "backup_target.differs"),
        (Probe(code=VmCapacityError.code, why="no space is left"), "backup_target.full"),
    ],
)
def test_all_nodes_must_write_to_the_same_repository(other, code):
    survey = Survey({"a": Probe(repository="1"), "b": other}, {}, [], None)
    assert judge_target("vault", survey).code == code


async def test_a_listing_that_outlasts_its_request_says_whether_it_got_further(a, monkeypatch):
    await create(a, "db", start=False)
    await back_up(a)
    for path in a.backups.targets._library._cache.glob("*/snapshots/*/*"):
        path.unlink()
    index, codes = Repository.index, []

    async def list_and_time_out(repository):
        await index(repository)
        raise VmUnresponsiveError("out of time")

    monkeypatch.setattr(Repository, "index", list_and_time_out)
    for _ in range(2):
        with pytest.raises(VmUnresponsiveError) as caught:
            await listed(a)
        codes.append(caught.value.code)
    assert codes == ["vm.listing_incomplete", "vm.unresponsive"]
