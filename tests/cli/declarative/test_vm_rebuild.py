"""A file rebuilds a VM only if it says so, and a file or a command only with consent."""

import pytest

from novacron.cli.stored import ArgumentError
from novacron.cli.vm.rebuild import rebuild_vm
from novacron.orchestration.component import Orchestration
from tests.api.operations.test_every_operation import upload
from tests.cli.declarative.real_cluster import in_thread, real_cluster

pytestmark = pytest.mark.slow

USER_DATA = "#cloud-config\nhostname: secret\n"
DB = {"state": "stopped", "memory": "64M", "image": "one", "disks": {"data": {"size": "1M"}}}


def site(**more):
    return {"vms": {"db": DB | more}}


def disk_ids(cluster):
    orchestration = cluster.node.real[Orchestration]
    [vm] = orchestration.host.inventory.vms.values()
    return {disk.name: disk.id for disk in vm.disks}


def walk(cluster):
    cluster.apply(site())
    first = disk_ids(cluster)
    assert "fixed when the VM is created" in cluster.attempt(site(image="two")).shown
    assert "nothing to change" in cluster.apply(site(rebuild=True))

    newer = site(rebuild=True, image="two", user_data=USER_DATA, protect=True)
    shown, error = cluster.attempt(newer)
    assert "warning: db loses disk root to the trash" in shown
    assert "secret" not in shown
    assert "it would delete the root disk of db" in error.why
    with pytest.raises(ArgumentError, match="db was not rebuilt"):
        rebuild_vm(cluster._parse("vm", "rebuild", "db"))
    assert disk_ids(cluster) == first

    assert "undo with `novacron trash restore" in cluster.apply(newer, "--yes")
    second = disk_ids(cluster)
    assert [name for name in first if first[name] != second[name]] == ["root"]
    assert cluster.ask("vms/db/cloud-init")["user_data"] == USER_DATA
    assert "nothing to change" in cluster.apply(newer)

    unprotected = site(rebuild=True, protect=False)
    assert "the VM is protected" in cluster.attempt(unprotected, "--yes").shown
    assert disk_ids(cluster) == second

    options = "--image one --user-data none --kernel none --disk 2M --yes"
    assert rebuild_vm(cluster._parse("vm", "rebuild", "db", *options.split())) == 0
    vm = cluster.ask("vms/db")
    assert (vm["image"], vm["disks"][0]["size_bytes"]) == ("one", 2 * 2**20)
    assert cluster.ask("vms/db/cloud-init")["user_data"] == ""

    # Each root disk in the trash still counts, also one that an earlier step would put there.
    used_bytes = cluster.ask("projects/default")["used"]["disk_bytes"]
    cluster.ask("projects/default", "PATCH", disk_bytes=used_bytes + 3 * 2**20)
    step = {"method": "POST", "path": "/vms/db/rebuild", "body": {}}
    fitting, excess = cluster.ask("plans", "POST", steps=[step, step])["plans"]
    assert (fitting["refusal"], excess["refusal"]["code"]) == (None, "project.quota")


async def test_a_vm_is_rebuilt_only_with_the_key_and_with_consent(tmp_path):
    async with real_cluster(tmp_path) as cluster:
        for name in ("one", "two"):
            await upload(cluster.node, name)
        await in_thread(walk, cluster)
