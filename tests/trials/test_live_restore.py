"""A Linux guest writes while its live restore loses the node, the target, QEMU and the host."""

from __future__ import annotations

import hashlib
import signal
from pathlib import Path

import pytest

from bench.lab.netns import LabError
from bench.network.cluster import open_cluster, wait_until
from bench.network.guests import Guest, import_boot_images
from novacron.units import MIB
from tests.lab.privilege import needs_lab
from tests.orchestration.replicas import content
from tests.sampling import soak_only
from tests.vm.backups.repositories import PASSWORD, quick_repository

pytestmark = [needs_lab, pytest.mark.slow, soak_only]

DISK_MIB = 96


def checksum(web, first_mib=0, count=DISK_MIB):
    line = f"dd if=/dev/vda bs=1M skip={first_mib} count={count} iflag=direct | md5sum"
    return web.run(line).split()[0]


def write_mib(web, expected, number):
    """Overwrite a MiB, in the guest and in *expected*, and flush it."""
    web.run(f"yes {number:07} | dd of=/dev/vda bs=1M seek={number} count=1 iflag=fullblock; sync")
    expected[number * MIB : (number + 1) * MIB] = f"{number:07}\n".encode() * (MIB // 8)


def wait_for_agent(web):
    wait_until(lambda: web.succeeds("true"), "the agent")


@pytest.mark.timeout(1800)
def test_no_write_is_lost_while_a_live_restore_is_disturbed(tmp_path):
    (password := tmp_path / "password").write_text(PASSWORD)
    vault = quick_repository(tmp_path / "vault")
    with open_cluster() as cluster:
        host, other, _ = cluster.hosts
        import_boot_images(cluster)
        web = Guest.create(host, "web", pool="local", disk_bytes=DISK_MIB * MIB, restart="no")
        host.novacron("backup", "target", "add", "vault", str(vault), f"--password-file={password}")
        wait_for_agent(web)
        web.run(f"dd if=/dev/urandom of=/dev/vda bs=1M count={DISK_MIB}; sync")
        backup = host.run_task("vms/web/backups", {"target": "vault"})["backup"]["id"]
        host.run_task("vms/web/stop", {"force": True})
        expected = bytearray(content(next(host.data.glob("vm/pool/machines/*/*.qcow2"))))
        host.run_task("vms/web", method="DELETE")

        # Without one pack from the middle of the disk, the copy cannot end.
        packs = [one for one in vault.glob("data/*/*") if one.stat().st_size > 8 * MIB]
        pack = sorted(packs, key=lambda one: one.stat().st_mtime)[3]
        hidden = pack.rename(tmp_path / "pack")
        print(host.novacron("backup", "restore", "web", "--live"))
        wait_until(lambda: web.view()["live_restore"]["problem"], "the problem")
        print(host.novacron("vm", "show", "web"))
        wait_for_agent(web)
        write_mib(web, expected, 90)
        for words in (
            ("backup", "delete", backup[:8]),
            ("vm", "migrate", "web", "--to", other.name),
        ):
            with pytest.raises(LabError, match="live restore") as refusal:
                other.novacron(*words)
            print(refusal.value)

        host.stop(signal.SIGKILL)
        host.start()
        host.wait_ready()
        wait_for_agent(web)
        write_mib(web, expected, 91)
        assert checksum(web, 88, 8) == hashlib.md5(expected[88 * MIB :]).hexdigest()

        host.kill("qemu-system")
        wait_until(lambda: web.view()["state"] == "stopped", "the VM to stop")
        host.run_task("vms/web/start", {})
        wait_for_agent(web)
        write_mib(web, expected, 92)

        host.power_off()
        host.power_on()
        if wait_until(web.view, "the VM")["state"] == "stopped":
            wait_until(lambda: host.run_task("vms/web/start", {}), "the start")
        wait_for_agent(web)
        write_mib(web, expected, 93)

        web.spawn("md5sum /dev/vda >/run/sum")
        wait_until(lambda: web.view()["state"] == "paused", "the pause at the missing block")
        print(host.novacron("vm", "show", "web"))
        hidden.rename(pack)
        wait_until(lambda: web.view()["live_restore"] is None, "the end of the copy")
        whole = hashlib.md5(expected).hexdigest()
        assert wait_until(lambda: web.run("cat /run/sum"), "the guest's read").split()[0] == whole
        for pid in host.processes("qemu-system"):
            for name in ("cmdline", "environ"):
                assert PASSWORD.encode() not in Path(f"/proc/{pid}/{name}").read_bytes()

        wait_until(lambda: not host.processes("backups.serving"), "the end of the server")
        other.novacron("backup", "delete", backup[:8])
        web.migrate(other)
        assert checksum(web) == whole
