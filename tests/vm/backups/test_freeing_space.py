"""A full target can be freed, and a deletion that did not happen is an error."""

import os
import shutil
import subprocess

import pytest

from novacron.units import KIB, MIB
from novacron.vm.backups import reserve
from novacron.vm.errors import VmCapacityError, VmUnavailableError
from tests.vm.backups.repositories import quick_repository
from tests.vm.backups.vaults import back_up, begin, opened

OPENSSH_DF = """config
        Size         Used        Avail       (root)    %Capacity
   264212084     42426008     63964904    221786076          16%
"""


@pytest.fixture
def folder(vault, tmp_path):
    """The target's folder, on a file system of 12 MiB."""
    path = tmp_path / "vault"
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=12m", "tmpfs", path], check=True)
    yield quick_repository(path)
    subprocess.run(["umount", "--lazy", path], check=True)


def fill(folder):
    with (folder / "other-data").open("ab", 0) as file, pytest.raises(OSError, match="No space"):
        while True:
            file.write(bytes(4 * KIB))


@pytest.mark.root("mounts a small file system")
@pytest.mark.parametrize("has_reserve", [True, False], ids=["reserve", "earlier-release"])
async def test_a_backup_is_deleted_from_a_target_without_a_free_byte(vault, folder, has_reserve):
    old = await back_up(vault, "old", data=os.urandom(4 * MIB))
    kept = await back_up(vault, "kept")
    if not has_reserve:
        shutil.rmtree(folder / reserve.FOLDER)
    fill(folder)
    assert await vault.free_bytes() == 0
    assert await vault.read(await vault.index(), "kept.raw") == b"data"

    await vault.delete(await vault.index(), [old])
    assert await vault.free_bytes() > 2 * MIB
    assert (folder / reserve.FOLDER / "0").stat().st_size == MIB
    index = await vault.index()
    assert index.backups == [kept]
    assert await vault.read(index, "kept.raw") == b"data"


@pytest.mark.root("mounts a small file system")
async def test_a_prune_frees_the_first_disk_of_a_backup_whose_second_did_not_fit(vault, folder):
    kept = await back_up(vault, "kept")
    running = await begin(vault, "running")
    failed = await begin(vault, "failed", data=os.urandom(6 * MIB))
    with pytest.raises(VmCapacityError) as refusal:
        await vault.store("second.raw", 6 * MIB, os.urandom(6 * MIB), failed.file_tags())
    assert "novacron backup target prune vault" in refusal.value.remedy
    fill(folder)

    await vault.delete(await vault.index(), (), is_full=True)
    assert await vault.free_bytes() > 5 * MIB
    assert set((await vault.index()).snapshots) == {kept.manifest_file, *kept.files, *running.files}


@pytest.mark.root("mounts a small file system")
async def test_a_target_that_cannot_be_freed_recommends_no_deletion(vault, folder):
    fill(folder)
    with pytest.raises(VmCapacityError) as refusal:
        await vault.delete(await vault.index(), (), is_full=True)
    assert "backup delete" not in refusal.value.remedy


async def test_a_deletion_that_restic_only_claims_is_an_error(vault, tmp_path):
    first = await back_up(vault, "first")
    # As restic 0.17 and 0.18 behave on an append-only target.
    wrapper = tmp_path / "bin/restic"
    wrapper.write_text(wrapper.read_text().replace("exec", '[ "$1" = forget ] || exec', 1))
    with pytest.raises(VmUnavailableError, match="still listed"):
        await vault.delete(await vault.index(), [first])
    assert (await vault.index()).backups == [first]


async def test_files_stay_that_a_live_restore_began_to_read_during_their_deletion(vault):
    first = await back_up(vault, "first")

    async def held():
        assert (await vault.index()).backups == []
        return set(first.files)

    await vault.delete(await vault.index(), [first], held=held)
    assert await vault.read(await vault.index(), "first.raw") == b"data"


async def test_the_free_space_on_an_openssh_server_is_what_its_user_may_fill(vault, tmp_path):
    (tmp_path / "bin/sftp").write_text(f"#!/bin/sh\ncat >/dev/null; echo '{OPENSSH_DF}'\n")
    (tmp_path / "bin/sftp").chmod(0o755)
    keys = {"ssh_key": "key", "ssh_known_hosts": "host"}
    server = opened(tmp_path, url="sftp:backup@127.0.0.1:/vault", **keys)
    assert await server.free_bytes() == 63964904 * KIB
