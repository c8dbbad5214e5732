"""Adds guest networks, a TPM, backups, trash entries and a Ceph pool's record to the stored VMs."""

from __future__ import annotations

import base64
import shutil
import time
import uuid
from pathlib import Path

import trio

from novacron.data_directory import DataDirectory
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools
from novacron.vm.storage.rbd.settings import parse_settings
from tests.compat.enclosure import ROOT
from tests.compat.stored_nodes import Known, StoredNode
from tests.compat.vms.cluster import SITE_FILE, running
from tests.compat.vms.guest import disk_digests, next_report
from tests.waiting import wait_until

_CEPH_KEY = b"\1\0" + bytes(8) + b"\x10\0" + bytes(16)


class _NoPools:
    def all(self) -> list[object]:
        return []

    def add(self, pool: object) -> None:
        """Only the files are wanted."""


def save_ceph_pool(node: StoredNode) -> None:
    """`pool add` needs Ceph. So the release writes a stopped node's copy of a pool's record, which the
    node gives to the cluster at its start. The name of its monitor does not resolve, which fails at once."""
    keyring = f"[client.novacron]\nkey = {base64.b64encode(_CEPH_KEY).decode()}"
    settings = parse_settings("vms", "mon_host = ceph.invalid", keyring)
    saved = SavedRbdPools(DataDirectory(node.data), _NoPools())
    trio.run(saved.save, "fast", settings.model_copy(update={"id": str(uuid.uuid4())}))


def apply_site(a: StoredNode, c: StoredNode) -> None:
    """Applies site.yaml, and schedules a backup of its VM `vault` for about a minute from now."""
    shutil.copy(Path(__file__).with_name("site.yaml"), SITE_FILE)
    a.run("apply", str(SITE_FILE))
    a.run("network", "edit", "backend", "--gateway-node", a.name)
    a.run("vm", "nic", "edit", "shop", "backend", "--rate-limit", "100Mbit")
    next_report(running(a, "shop"))
    assert next_report(running(c, "vault")).tpm_boots == 1
    _schedule_backup(c)
    _trash_a_disk(a)


def use_vault(c: StoredNode) -> Known:
    """The VM is backed up after its second boot, has the disks of its third in the trash, and is left
    running in its fourth. Returns what cannot be read off the nodes."""

    def has_applied_retention() -> bool:
        tasks = c.ask("tasks")["tasks"]
        return ("backup.expire", "done") in {(one["kind"], one["state"]) for one in tasks}

    wait_until(has_applied_retention, every=0.5)
    # Or what a test finds would depend on the time of day.
    c.run("vm", "edit", "vault", "--tag", "prod")
    _reboot(c, "vault")
    c.run("vm", "stop", "vault", "--force")
    c.run("backup", "create", "vault", "--to", "safe")
    digests = disk_digests(c, "vault")
    c.run("vm", "snapshot", "vault", "second-boot")
    _boot(c, "vault")
    c.run("vm", "stop", "vault", "--force")
    c.run("vm", "restore", "vault", "second-boot")
    _boot(c, "vault")
    _reboot(c, "vault")
    return {"backed up": digests}


def _trash_a_disk(node: StoredNode) -> None:
    """The guest has to write to it first: a blank disk is deleted instead."""
    node.run("vm", "disk", "add", "shop", "logs", "1M")
    _reboot(node, "shop")
    node.run("vm", "stop", "shop", "--force")
    node.run("vm", "disk", "remove", "shop", "logs")
    _boot(node, "shop")


def _schedule_backup(node: StoredNode) -> None:
    password = ROOT / "safe.password"
    password.write_text("opens nothing else\n")
    node.run("backup", "target", "add", "safe", str(ROOT / "safe"), f"--password-file={password}")
    node.run("vm", "edit", "vault", "--tag", "prod,nightly")
    soon = time.strftime("%H:%M", time.gmtime(time.time() + 70))
    node.run(
        *("backup", "schedule", "nightly", "--tag=nightly", "--to=safe"),
        *("--at", soon, "--time-zone=UTC", "--keep-daily=7", "--keep-weekly=4"),
    )


def _boot(node: StoredNode, vm: str) -> None:
    node.run("vm", "start", vm)
    next_report(running(node, vm))


def _reboot(node: StoredNode, vm: str) -> None:
    node.run("vm", "stop", vm, "--force")
    _boot(node, vm)
