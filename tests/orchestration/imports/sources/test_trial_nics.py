"""A trial's NICs reach nothing, and its report says what the small guest has made of them."""

import subprocess

import pytest
import trio

from guest.archive import Archive
from guest.build import APPEND, build
from novacron.cli.output.tables import pairs
from novacron.cli.vm.trial_report import trial_fields
from novacron.orchestration.imports.sources import trial_reports
from tests.orchestration.imports.sources.admins import admin_at
from tests.vm_names import vm_named
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root("runs libvirtd and sshd in namespaces")]

STATIC, FORGOTTEN, DHCP = (f"52:54:00:12:34:0{number}" for number in (1, 2, 3))
NETWORK_SETTINGS = f"""#!/bin/sh
[ "$ACTION" = add -a "${{INTERFACE#eth}}" != "$INTERFACE" ] || exit
case $(cat /sys/class/net/$INTERFACE/address) in
{STATIC})
  ip link set $INTERFACE name lan0; ip link set lan0 up
  ip address add 192.0.2.10/24 dev lan0; ping -c 1 -W 1 192.0.2.1;;
{DHCP}) ip link set $INTERFACE up; udhcpc -i $INTERFACE -f -T 1 -A 1 -s /bin/true >/dev/null 2>&1 & ;;
esac
"""


def write_guest(folder):
    kernel, initrd = build(print)
    settings, disk = Archive(), folder / "shop.raw"
    settings.add_file("etc/nic", NETWORK_SETTINGS.encode(), executable=True)
    (folder / "more").write_bytes(settings.finish())
    (folder / "syslinux.cfg").write_text(f"default /kernel initrd=/initrd,/more {APPEND}\n")
    files = kernel, initrd, folder / "more", folder / "syslinux.cfg"
    for command in (
        ["mformat", "-C", "-t", "32", "-h", "64", "-s", "32", "-i", disk, "::"],
        ["mcopy", "-i", disk, *files, "::"],
        ["syslinux", "--install", disk],
    ):
        subprocess.run(command, check=True)
    return disk


def report_of(vm):
    return {nic["mac"]: nic for nic in vm["live_import"]["trial_network"]["nics"]}


def is_complete(vm):
    nics = report_of(vm)
    return nics[FORGOTTEN]["warning"] and nics[DHCP]["asks_dhcp"] and nics[STATIC]["addresses"]


async def test_a_trial_reports_its_nics_and_stays_isolated(root, old, tmp_path, monkeypatch):
    monkeypatch.setattr(trial_reports, "SET_UP_SECONDS", 0)
    monkeypatch.setattr(trial_reports, "SETTLED_POLL_SECONDS", 0.5)
    devices = "".join(
        f"<interface type='user'><mac address='{mac}'/><model type='virtio'/></interface>"
        for mac in (STATIC, FORGOTTEN, DHCP)
    )
    disk = await trio.to_thread.run_sync(write_guest, tmp_path)
    old.define("shop", [disk], extra_devices=devices, memory_mib=256)
    async with admin_at(root, old) as admin:

        async def shell(script):
            done = await admin("vm.exec", vm="shop-trial", command=["sh", "-c", script])
            return done["stdout"].split()

        await admin.imported("shop", trial=True)
        vm = await admin.until("vm.read", is_complete, vm="shop-trial")
        nics = report_of(vm)
        assert (nics[STATIC]["guest_name"], nics[STATIC]["addresses"]) == (
            "lan0",
            ["192.0.2.10/24"],
        )
        assert (nics[STATIC]["warning"], nics[DHCP]["warning"]) == ("", "")
        assert "stayed down" in nics[FORGOTTEN]["warning"]
        assert "lan0, 192.0.2.10/24" in pairs(trial_fields(vm))

        # More than the ring holds: the NIC keeps sending, its link is up, and nothing comes back.
        flood = "ping -q -c 300 -i 0.001 -s 1400 -W 1 192.0.2.255 >/dev/null"
        later = "ip address add 198.51.100.7/24 dev lan0; ping -c 1 -W 1 198.51.100.1 >/dev/null"
        facts = "cd /sys/class/net; cat lan0/statistics/tx_packets lan0/carrier eth*/statistics/rx_packets lan0/statistics/rx_packets"
        sent, *rest = await shell(f"{flood}; {later}; {facts}")
        assert (int(sent) >= 300, rest) == (True, ["1", "0", "0", "0"])

        def recorded():
            return vm_named(admin.host.inventory, "shop-trial").importing.report

        await until(lambda: "198.51.100.7" in recorded().nics[STATIC].claimed, every=0.1)
        assert recorded().nics[STATIC].claimed == ("192.0.2.10", "198.51.100.7")

        assert "trial" in await admin.refused(
            "vm.nic.add", "vm.conflict", vm="shop-trial", network="user"
        )
        for change in (
            {"publish": [{"host_port": 28080, "guest_port": 80}]},
            {"host_loopback": True},
        ):
            response = await admin.send("vm.edit", vm="shop-trial", **change)
            assert (response.is_error, "isolated" in response.text) == (True, True), response.text

        earlier = recorded().run
        await admin.task("vm.stop", vm="shop-trial", force=True)
        await admin.task("vm.start", vm="shop-trial")
        await until(lambda: recorded().run != earlier, every=0.1)
        await admin.until("vm.read", is_complete, vm="shop-trial")
        assert "198.51.100.7" not in recorded().nics[STATIC].claimed
        assert await shell("cat /sys/class/net/lan0/statistics/rx_packets") == ["0"]
