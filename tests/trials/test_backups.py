"""A writing guest is backed up across stops, snapshots, migrations and kills; a new cluster restores it."""

from __future__ import annotations

import hashlib
import itertools
import json
import random
import signal
import time

import pytest

from bench.lab.netns import LabError
from bench.network.cluster import open_cluster, wait_until
from bench.network.guests import Guest, import_boot_images
from novacron.cluster.state import backup_file
from novacron.units import MIB
from tests.lab.privilege import needs_lab
from tests.orchestration.replicas import content
from tests.sampling import EVERY
from tests.vm.backups.repositories import PASSWORD, quick_repository

pytestmark = [needs_lab, pytest.mark.slow]

EVENTS = ("migrate", "kill node", "snapshot", "stop", "merge", "kill restic", "kill qemu")
BACKUPS = 30 if EVERY else 3
WRITER = (
    "touch /run/write; while [ -e /run/write ]; do dd if=/dev/urandom of=/dev/vda bs=4k count=1 "
    "seek=$((RANDOM % 8192)) oflag=direct conv=notrunc; usleep 50000; done; touch /run/idle"
)
CHECKSUM = (
    "until rm /run/write; do sleep 1; done; until rm /run/idle; do usleep 50000; done; "
    "dd if=/dev/vda bs=1M iflag=direct | md5sum"
)


def begin_backup(host):
    return host.request("vms/web/backups", {"target": "vault"})["task"]["id"]


def wait_idle(host):
    wait_until(lambda: not host.request("tasks?state=active")["tasks"], "the end of all tasks")


def back_up(web):
    """Return the result and the disk's checksum. The guest rests only until the snapshot exists."""
    checksum, id = web.run(CHECKSUM).split()[0], begin_backup(web.host)

    def has_snapshot():
        task = web.host.request(f"tasks/{id}")
        return task["finished_at"] or task["progress"]["text"].startswith(("storing", "merging"))

    wait_until(has_snapshot, "the snapshot", 0.02)
    web.spawn(WRITER)
    wait_idle(web.host)
    task = web.host.request(f"tasks/{id}")
    assert task["state"] == "done", task["error"]
    return task["result"], checksum


def disturb(cluster, web, event, rng):
    host = web.host
    if event == "migrate":
        web.migrate(rng.choice(cluster.without(host)))
    elif event == "snapshot":
        host.run_task("vms/web/snapshots", {"name": "before", "memory": rng.random() < 0.5})
    elif event == "merge":
        host.run_task("vms/web/snapshots/before", method="DELETE")
    elif event == "stop":
        host.run_task("vms/web/stop", {})
    else:
        begin_backup(host)
        time.sleep(rng.random())
        if event == "kill node":
            host.stop(signal.SIGKILL)
            host.start()
            host.wait_ready()
        else:
            host.kill("bin/restic" if event == "kill restic" else "qemu-system")
    wait_idle(host)
    if event in ("stop", "kill qemu"):
        wait_until(lambda: web.view()["state"] == "stopped", "the VM to stop")
        host.run_task("vms/web/start", {})
        wait_until(lambda: web.succeeds("true"), "the agent")
        web.spawn(WRITER)
    wait_until(lambda: web.succeeds("true"), "the agent")


@pytest.mark.timeout(3600)
def test_a_new_cluster_restores_every_kept_backup(tmp_path):
    (tmp_path / "password").write_text(f"{PASSWORD}\r\n", "utf-16")
    vault = str(quick_repository(tmp_path / "vault"))
    add = ("backup", "target", "add", "vault", vault, "--password-file", str(tmp_path / "password"))
    checksums, rng = {}, random.Random(1)
    with open_cluster() as cluster:
        first = cluster.hosts[0]
        import_boot_images(cluster)
        web = Guest.create(first, "web", pool="local", disk_bytes=32 * MIB, restart="no")
        first.novacron(*add)
        wait_until(
            lambda: web.succeeds("dd if=/dev/urandom of=/dev/vda bs=1M count=8; sync"), "the agent"
        )
        web.spawn(WRITER)
        for event in itertools.islice(itertools.chain([""], itertools.cycle(EVENTS)), BACKUPS):
            if event:
                disturb(cluster, web, event, rng)
            result, checksum = back_up(web)
            checksums[result["backup"]["id"]] = checksum
            print(event, result["read_bytes"], result["full_reads"])
            assert result["backup"]["incremental"] or event in ("", "kill qemu")
        for id in list(checksums)[:-1:5]:
            first.novacron("backup", "delete", id[:8])
            del checksums[id]
        assert web.host.request("pools/check", {})["clean"]
        first.novacron("cluster", "backup", str(tmp_path / "cluster"))
        records = backup_file.decode((tmp_path / "cluster").read_bytes()).records
        written = [*records.values(), first.novacron("audit", "export").encode()]
        assert PASSWORD[:13].encode() not in b"".join(
            written + [one.log.read_bytes() for one in cluster.hosts]
        )

    with open_cluster() as cluster:
        first, second, _ = cluster.hosts
        assert "existing repository" in first.novacron(*add)
        listed = json.loads(first.novacron("backup", "list", "--json"))["backups"]
        assert checksums.keys() <= {one["id"] for one in listed}
        assert len(set(checksums.values())) == len(checksums)
        for id, checksum in checksums.items():
            second.run_task("backup-targets/vault/restore", {"source": id, "name": "copy"})
            [disk] = second.data.glob("vm/pool/machines/*/*.qcow2")
            assert hashlib.md5(content(disk)).hexdigest() == checksum
            second.run_task("vms/copy", method="DELETE")
        first.novacron("backup", "restore", "--all")
        first.novacron("vm", "start", "web")
        assert (
            wait_until(lambda: Guest(first, "web").run("md5sum /dev/vda"), "the agent").split()[0]
            == checksum
        )
        with pytest.raises(LabError, match="--replace"):
            second.novacron("backup", "restore", "web")
