"""Backups of one file in the target vault."""

import time

from novacron.vm.backups import restic
from novacron.vm.backups.index import Backup
from novacron.vm.backups.location import Location
from novacron.vm.backups.repository import Repository
from tests.vm.backups.repositories import PASSWORD


def opened(tmp_path, notify=print, cache="cache", **fields):
    """Each *cache* stands for another node, which knows only its own restic processes."""
    location = Location(**{"url": str(tmp_path / "vault"), "password": PASSWORD} | fields)
    return Repository(restic.Restic("vault", location, tmp_path / cache, notify))


async def begin(vault, id, *parents, data=b"data"):
    files = {name: size for one in parents for name, size in one.files.items()}
    backup = Backup(id, "1", "web", round(time.time(), 3), files | {f"{id}.raw": len(data)})
    await vault.store(f"{id}.raw", len(data), data, backup.file_tags())
    return backup


async def back_up(vault, id, *parents, **more):
    backup = await begin(vault, id, *parents, **more)
    await vault.commit(backup, b"{}", parents)
    return backup
