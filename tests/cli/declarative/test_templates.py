"""A file that names a template means the template's hardware wherever it is silent."""

import pytest
import yaml

from tests.cli.declarative.real_cluster import in_thread, real_cluster

pytestmark = pytest.mark.slow

HARDWARE = {"cpus": 2, "max_cpus": 4, "memory_bytes": 64 * 2**20, "chipset": "q35", "os": "windows"}
HARDWARE |= {"firmware": "bios", "tpm": False, "disk_bus": "scsi", "display": "vnc"}


def site(**more):
    return {"vms": {"shop": {"state": "stopped", "image": "base", **more}}}


def walk(cluster):
    cluster.ask("vms", "POST", name="gold", disk_bytes=2**20, start=False, **HARDWARE)
    cluster.ask("vms/gold/image", "POST", name="base")
    # Without the template, Windows would imply UEFI, which cannot boot from SCSI.
    cluster.apply(site(os="windows", disks={"root": {"bus": "scsi"}}))
    shown = cluster.apply(site())
    assert "nothing to change" in shown
    assert "kept" not in shown

    usual = {"cpus": 1, "max_cpus": 0, "display": "none"}
    cluster.ask("vms/shop", "PATCH", **usual)
    assert "not in the file, and kept: cpus: 1" in cluster.apply(site())
    exported = yaml.safe_load(cluster.as_yaml("shop"))
    cluster.ask("vms/shop", "DELETE")
    cluster.apply(exported)
    assert cluster.ask("vms/shop").items() >= usual.items()


async def test_the_hardware_of_a_template_is_no_difference(tmp_path):
    async with real_cluster(tmp_path) as cluster:
        await in_thread(walk, cluster)
