"""On Ceph, a suspended host that wakes after a fail-over writes nothing."""

from __future__ import annotations

import datetime
import hashlib
import json
import re
import signal
from contextlib import closing

import pytest

from bench.network.cluster import ROUTER, open_cluster, wait_until
from bench.network.guests import Guest
from guest.build import APPEND, build
from novacron.vm.qemu import error_log
from tests.ceph import ceph_cluster
from tests.lab.privilege import needs_lab
from tests.model.guest_writes import Monitor

pytestmark = [needs_lab, pytest.mark.slow]

WRITE = "dd if=/dev/urandom of=/dev/{} bs=4k count=1 oflag=direct conv=notrunc,fsync"
IDLE = "$(grep -lx idle /sys/block/*/serial | cut -d/ -f4)"


def add_pool(host, ceph):
    files = "--ceph-config", str(ceph.config), "--keyring", str(ceph.keyring)
    host.novacron("pool", "add", "fast", "--rbd", ceph.pool, *files)
    for name, file in zip(("kernel", "initrd"), build(print), strict=True):
        host.novacron("image", "import", str(file), "--kind=boot", f"--name={name}", "--pool=fast")


def checksums(ceph, images):
    found = {}
    for image in images:
        ceph.rbd("export", image, copy := ceph.root / "exported")
        found[image] = hashlib.sha256(copy.read_bytes()).hexdigest()
        copy.unlink()
    return found


def ask(monitor, line):
    with closing(Monitor(monitor)) as connected:
        connected.type(line + "\n")
        return connected.answer()


def running_on(hosts):
    return [one for one in hosts for vm in one.request("vms")["vms"] if vm["state"] == "running"]


@pytest.mark.timeout(900)
def test_a_suspended_host_writes_nothing_after_a_fail_over():
    with (
        open_cluster() as cluster,
        cluster.outside.entered(),
        ceph_cluster(ROUTER, watch_seconds=12) as ceph,
    ):
        first, _, old = cluster.hosts
        add_pool(first, ceph)
        boot = "--kernel=kernel", "--initrd=initrd", f"--append={APPEND}", "--memory=128M"
        place = "--pool=fast", f"--on={old.name}", "--on-node-loss=restart"
        first.novacron("vm", "create", "db", "--disk=4M", *boot, *place)
        db = Guest(old, "db")
        wait_until(lambda: db.succeeds(WRITE.format("vda")), "the agent")
        # RBD itself blocklists a client whose lock it breaks, but an unwritten disk has no lock.
        first.novacron("vm", "disk", "add", "db", "idle", "4M")
        wait_until(lambda: db.succeeds(f"test -b /dev/{IDLE}"), "the second disk")
        db.spawn(f"while true; do {WRITE.format('vda')}; usleep 50000; done")
        monitor = db.view()["sockets"]["monitor"]
        qemu_log = old.data / "vm" / "run" / db.view()["id"] / error_log.FILE_NAME
        images = sorted(one for one in ceph.images() if re.search("-(idle|root)-", one))
        locks = [len(json.loads(ceph.rbd("lock", "ls", "--format=json", one))) for one in images]
        assert locks == [0, 1]
        clients = set().union(*map(ceph.watchers, images))
        earlier = checksums(ceph, images)
        wait_until(lambda: checksums(ceph, images) != earlier, "the guest's writes")
        wait_until(lambda: not db.view().get("exposed"), "fail-over to be enabled")

        old.kill("", signal.SIGSTOP)
        [new] = wait_until(lambda: running_on(cluster.without(old)), "the fail-over")
        db = Guest(new, "db")
        wait_until(lambda: db.succeeds(WRITE.format("vda")), "the new guest's write")
        wait_until(lambda: not any(clients & ceph.watchers(one) for one in images), "no watch")
        before = checksums(ceph, images)

        # Alone, or the launcher's watchdog would freeze it before it writes.
        assert old.kill("qemu-system", signal.SIGCONT)
        wait_until(lambda: b"io-error" in ask(monitor, "info status"), "the old guest's write")
        # The first error has paused the guest, so its monitor writes to the other disk.
        device = "/machine/peripheral/device-idle/virtio-backend"
        ask(monitor, f'qemu-io -d {device} "write -f -P 7 0 4k"')
        assert "write failed" in qemu_log.read_text()
        blocklist = ceph.blocklist()
        assert checksums(ceph, images) == before, (clients, blocklist)
        # RBD's own entries expire after an hour.
        assert all(int(blocklist[one][:4]) > datetime.date.today().year + 1 for one in clients)

        old.kill("", signal.SIGCONT)
        wait_until(lambda: not old.processes("qemu-system"), "the end of the old QEMU")
        wait_until(lambda: not old.request("vms")["vms"], "the old node to give up the VM")
        assert checksums(ceph, images) == before
        db.run(f"{WRITE.format('vda')} && {WRITE.format(IDLE)}")
        new.novacron("pool", "check", "fast")

        key = re.search(r"key = (\S+)", ceph.keyring.read_text())[1]
        shown = [first.novacron("audit", "export"), first.novacron("task", "list", "--json")]
        for host in cluster.hosts:
            shown += [host.log.read_text(), *host.processes().values()]
        assert key not in "".join(shown)
