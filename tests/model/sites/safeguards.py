"""The backups and the replica of ``--full``, which must hold what the guests wrote."""

from __future__ import annotations

import base64
import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.model.sites.history import History
from tests.model.sites.world import Cluster, World
from tests.vm.backups.repositories import PASSWORD, quick_repository, shell

TARGET, CLONE = "vault", "probe"


class Safeguards:
    def __init__(self, world: World) -> None:
        self._world = world

    def add_schedules(self) -> None:
        """No schedule follows a VM to another site, so each site has its own."""
        for site in self._world.sites:
            first, password = site.hosts[0], site.root / "password"
            password.write_text(PASSWORD)
            vault = str(quick_repository(site.root / TARGET))
            first.run("backup", "target", "add", TARGET, vault, "--password-file", str(password))
            first.run("backup", "schedule", "nightly", "--tag=prod", "--at=02:00", "--keep-last=3")

    def let_night_fall(self) -> None:
        for site in self._world.sites:
            site.set_night(site.now())

    @contextmanager
    def night(self) -> Iterator[None]:
        """Beside the block, the schedules must back up all that each guest has written so far."""
        world = self._world
        world.until(lambda: all(map(self._is_created, world.vms)), "the slower clock")
        floors = [vm.running.confirmed for vm in world.vms]
        # A backup is dated after its snapshot, so one that is under way would pass for tonight's.
        world.until(self._makes_no_backup, "the end of the earlier backups")
        since = time.time()
        self.let_night_fall()
        yield
        for vm, floor in zip(world.vms, floors, strict=True):
            backup = world.until(lambda vm=vm: self._backup(vm, since), f"a backup of {vm.name}", 2)
            site = world.host_of(vm).site
            disk, tpm = _read_backup(world, site, backup["id"])
            world.listener.check()
            world.oracle.check_backup(vm, disk, tpm, floor)
            world.tally[f"backups read at {site.name}"] += 1

    def _makes_no_backup(self) -> bool:
        hosts = map(self._world.host_of, self._world.vms)
        tasks = (task for host in hosts for task in host.ask("tasks?state=active")["tasks"])
        return all(task["kind"] != "backup.create" for task in tasks)

    def _is_created(self, vm: History) -> bool:
        """No backup is due before a VM's creation, which the other site's clock may have dated."""
        host = self._world.host_of(vm)
        return host.ask(f"vms/{vm.name}")["created_at"] < host.site.now()

    def _backup(self, vm: History, since: float) -> Any:
        host = self._world.host_of(vm)
        listed = host.ask(f"backup-targets/{TARGET}/backups")["backups"]
        own = (one for one in listed if one["vm"] == vm.name and one["complete"])
        return next((one for one in own if one["created_at"] > since + host.skew), None)

    def test_replica(self, vm: History) -> None:
        """As the manual says, with a clone. The oracle judges its guest like that of a site test."""
        world, before = self._world, len(vm.tests)
        holder = world.hosts[world.host_of(vm).ask(f"vms/{vm.name}")["replica"]["node"]]
        assert holder is not world.host_of(vm)
        holder.run("replica", "clone", vm.name, CLONE)
        holder.run("vm", "start", CLONE)
        world.until(lambda: world.has_tested(vm, before), "the guest of the replica", every=0.2)
        holder.run("vm", "delete", CLONE, "--force")
        world.tally[f"replicas booted at {holder.site.name}"] += 1


def _copy_at_rest(vault: Path, copy: Path) -> bool:
    """A lock would disturb the schedule's pruning, and without one, files vanish under restic."""

    def parts() -> set[Path]:
        return {path for path in vault.rglob("*") if path.parent.name != "locks"}

    shutil.rmtree(copy, ignore_errors=True)
    before = parts()
    try:
        shutil.copytree(vault, copy, copy_function=os.link)
    except shutil.Error:
        return False
    return parts() == before


def _read_backup(world: World, site: Cluster, id: str) -> tuple[bytes, bytes]:
    """Its disk and its TPM's state, by restic and qemu-img alone."""
    with tempfile.TemporaryDirectory() as directory, site.router.entered():
        folder, vault = Path(directory), Path(directory, TARGET)
        world.until(lambda: _copy_at_rest(site.root / TARGET, vault), "a copy of the target")

        def fetch(name: str) -> Path:
            line = f"restic --no-lock --no-cache -q dump --path /{name} latest /{name} >{name}"
            shell(vault, line, folder)
            return folder / name

        manifest = json.loads(fetch(f"{id}.json").read_text())
        *_, top = map(fetch, manifest["disks"]["root"])
        shell(vault, f"qemu-img convert -O raw {top} disk", folder)
        return (folder / "disk").read_bytes(), base64.b64decode(manifest["state"]["tpm-state.bin"])
