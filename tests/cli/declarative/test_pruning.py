"""What ``apply --prune`` deletes, and what it must leave."""

import contextlib
import io
import json
import subprocess

import pytest

from novacron.orchestration.component import Orchestration
from novacron.vm.spec import Vm
from novacron.vm.versions import required_version
from tests.api.nodes import paired
from tests.cli.declarative.real_cluster import RealCluster, in_thread, real_cluster

pytestmark = pytest.mark.slow

SMALL = "state: stopped, memory: 64M"
ROOT = "root: {size: 2M}"
SHOP = f"""
name: Shop
networks: {{back: {{subnets: 10.20.0.0/24}}, spare: {{subnets: 10.30.0.0/24}}}}
vms:
  web: {{{SMALL}, disks: {{{ROOT}, cache: {{size: 2M}}}}, nics: [back, spare]}}
  old: {{{SMALL}, disks: {{{ROOT}, data: {{size: 2M}}}}, nics: [back]}}
  safe: {{{SMALL}, disks: {{{ROOT}}}, protect: true}}
backup_schedules: {{nightly: {{all: true, at: 2am}}}}
"""
WEB_ONLY = f"name: shop\nvms: {{web: {{{SMALL}, disks: {{{ROOT}}}, nics: [back]}}}}"
NOTHING = "name: shop\nvms: {}"
PRUNE = ("--prune", "--yes")


class Terminal(io.StringIO):
    def isatty(self):
        return True


def disks_of(cluster, vm):
    return [one["name"] for one in cluster.ask(f"vms/{vm}")["disks"]]


async def test_pruning_asks_first_and_keeps_the_disks_in_the_trash(tmp_path, monkeypatch):
    def check(cluster):
        cluster.apply(SHOP)
        [cache] = cluster.node.directory.root.glob("vm/pool/machines/*/cache*.qcow2")
        subprocess.run(["qemu-io", "-c", "write -q 0 512", cache], check=True)
        assert "--prune deletes it" in cluster.apply(WEB_ONLY)
        unnamed = cluster.attempt(WEB_ONLY.replace("name: shop", ""), *PRUNE)
        assert "no name" in unnamed.error.why
        referring = cluster.attempt(WEB_ONLY.replace("nics", "near: old, nics"), *PRUNE)
        assert ":2: VM old is no longer in the file" in referring.error.why
        planned = json.loads(cluster.apply(WEB_ONLY, "--prune", "--dry-run", "--json"))["items"]
        assert {one["name"]: one["action"] for one in planned} == {
            **dict.fromkeys(("nightly", "old", "spare"), "delete"),
            **dict.fromkeys(("safe", "back"), "none"),
            "web": "update",
        }
        for unconfirmed in (io.StringIO("y\n"), Terminal("\n")):
            monkeypatch.setattr("sys.stdin", unconfirmed)
            assert cluster.attempt(WEB_ONLY, "--prune").error.code == "vm.conflict"
        assert cluster.names("vms") == ["old", "safe", "web"]

        monkeypatch.setattr("sys.stdin", Terminal("y\n"))
        assert "disk cache of web? [y/N]" in cluster.apply(WEB_ONLY, "--prune")
        assert (cluster.names("vms"), cluster.names("networks")) == (["safe", "web"], ["back"])
        assert (cluster.names("backup-schedules"), disks_of(cluster, "web")) == ([], ["root"])
        assert cluster.ask("vms/web")["networks"] == ["back"]
        entries = cluster.ask("trash")["entries"]
        assert [(one["vm"], one["disks"], one["reason"]) for one in entries] == [
            ("old", ["root", "data"], "delete"),
            ("web", ["cache"], "disk-remove"),
        ]

        cluster.ask(f"trash/{entries[0]['id']}/restore", "POST", name="old")
        cluster.ask(f"trash/{entries[1]['id']}/restore", "POST", name="cache")
        assert cluster.apply(WEB_ONLY, *PRUNE).endswith("nothing to change\n")
        assert (disks_of(cluster, "old"), disks_of(cluster, "web")) == (
            ["root", "data"],
            ["root", "cache"],
        )

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)


async def test_only_what_was_created_under_the_name_is_pruned(tmp_path):
    def check(cluster):
        by_hand = {"start": False, "memory_bytes": 2**26, "disk_bytes": 2**21}
        cluster.ask("vms", "POST", name="safe", **by_hand)
        cluster.ask("networks", "POST", name="spare", subnets=["10.30.0.0/24"])
        cluster.apply(SHOP.replace("protect: true", "protect: false").replace("2am", "3am"))
        cluster.apply(f"name: other\nvms: {{theirs: {{{SMALL}, disks: {{{ROOT}}}}}}}")
        cluster.ask("vms/web/clone", "POST", name="copy")
        cluster.ask("vms/old", "DELETE")
        cluster.ask("vms", "POST", name="old", **by_hand)
        cluster.ask("vms/web", "PATCH", name="renamed")
        cluster.ask("backup-schedules/nightly", "DELETE")
        cluster.ask(
            "backup-schedules", "POST", name="nightly", target="vault", all=True, at="02:00"
        )

        cluster.apply(f"name: shop\nvms: {{copy: {{{SMALL}, nics: [back]}}}}", *PRUNE)
        assert cluster.names("vms") == ["copy", "old", "safe", "theirs"]
        assert disks_of(cluster, "copy") == ["root", "cache"]
        assert cluster.ask("vms/copy")["networks"] == ["back", "spare"]
        assert "in use by copy" in cluster.apply(NOTHING, *PRUNE)
        cluster.ask("vms/copy", "DELETE")
        cluster.apply(NOTHING, *PRUNE)
        assert (cluster.names("networks"), cluster.names("backup-schedules")) == (
            ["spare"],
            ["nightly"],
        )

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)
        orchestration = cluster.node.real[Orchestration]
        vms = {vm.name: vm for vm in orchestration.host.inventory.vms.values()}
        assert "managed_by" not in vms["safe"].model_dump_json()
        assert Vm.model_validate_json(vms["theirs"].model_dump_json()) == vms["theirs"]
        earlier = {"vmgenid": False, "disk_cache": "cached", "nics": ()}
        safe, theirs = (vms[one].model_copy(update=earlier) for one in ("safe", "theirs"))
        assert required_version(safe) < required_version(theirs)


async def test_a_vm_that_has_migrated_is_pruned_on_its_new_node(tmp_path):
    def check(cluster):
        cluster.apply(f"name: shop\nvms: {{web: {{{SMALL}, node: a, disks: {{{ROOT}}}}}}}")
        cluster.ask("vms/web/migrate", "POST", to="b")
        assert cluster.ask("vms/web")["node"] == "b"
        cluster.apply(NOTHING, *PRUNE)
        assert cluster.ask("nodes/b/vms")["vms"] == []
        assert [one["node"] for one in cluster.ask("cluster/trash")["entries"]] == ["b"]

    async with paired(tmp_path) as pair:
        with contextlib.closing(RealCluster(pair.a, tmp_path)) as cluster:
            await in_thread(check, cluster)
