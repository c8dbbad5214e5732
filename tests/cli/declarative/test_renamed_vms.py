"""What a file does about its VMs that were renamed, moved or restored."""

import contextlib

import pytest

from tests.api.nodes import paired
from tests.api.projects.teams import token
from tests.cli.declarative.real_cluster import RealCluster, in_thread, real_cluster
from tests.cli.declarative.test_pruning import PRUNE
from tests.cli.declarative.test_second_site import TINY, UNCHANGED, problems
from tests.vm.backups.repositories import isolate_restic

pytestmark = pytest.mark.slow


def app(*names, project="default", **settings):
    return {"name": "app", "project": project, "vms": dict.fromkeys(names, TINY | settings)}


async def test_a_renamed_vm_is_neither_pruned_nor_created_again(tmp_path):
    def check(cluster):
        cluster.apply(app("Web", node="b"))
        id = cluster.ask("vms/web", "PATCH", name="www")["id"]
        assert "web was renamed to www" in problems(cluster, app("Web"), *PRUNE)
        assert UNCHANGED in cluster.apply(app("www"), *PRUNE)
        cluster.ask("vms/www", "PATCH", name="old")
        assert "www was renamed to old" in problems(cluster, app("www"))
        assert "+ VM web" in cluster.apply(app("web", "old"), "--dry-run")
        assert "created VM www" in cluster.apply(app("www"), "--recreate", "www")
        assert cluster.ask("vms/old")["id"] == id

    async with paired(tmp_path) as pair:
        with contextlib.closing(RealCluster(pair.a, tmp_path)) as cluster:
            await in_thread(check, cluster)


async def test_a_moved_vm_belongs_to_the_file_of_neither_project(tmp_path):
    def check(cluster, member):
        cluster.apply(app("web", project="shop"))
        [note] = cluster.ask("vms/shop_web", "PATCH", name="blog_web")["notes"]
        assert "no longer belongs to the apply file app" in note
        assert UNCHANGED in cluster.apply(app(project="blog"), *PRUNE)
        assert "exists as blog_web" in cluster.apply(app("web", project="shop"), "--dry-run")
        with cluster.using(member):
            shown = cluster.apply(app("web", project="shop"))
        assert "has moved to another project" in shown
        assert "blog" not in shown

    async with real_cluster(tmp_path) as cluster:
        await in_thread(cluster.apply, "projects: {shop: {}, blog: {}}")
        await in_thread(check, cluster, await token(cluster.node, "shop"))
        async with cluster.node.client(await token(cluster.node, "blog")) as client:
            assert (await client.get("/cluster/former-vm-names")).json() == {"names": []}


async def test_a_restore_names_the_rules_that_end_and_the_file_names_the_restored_vm(
    tmp_path, monkeypatch
):
    isolate_restic(tmp_path, monkeypatch)

    def check(cluster):
        file = app("db", "web", nics="back") | {"networks": {"back": {"subnets": "10.2.0.0/24"}}}
        file["vms"]["db"] = {**file["vms"]["db"], "firewall": {"rules": ["deny any from web"]}}
        cluster.apply(file)
        cluster.ask("vms/web/backups", "POST", target="vault")
        restore = "backup-targets/vault/restore"
        assert "firewall" not in str(cluster.ask(restore, "POST", source="web", name="drill"))
        cluster.ask("vms/web?trash=true", "DELETE")
        [entry] = cluster.ask("trash")["entries"]
        revived = cluster.ask(f"trash/{entry['id']}/restore", "POST", name="www")
        assert "warning" not in revived
        assert [rule["peer"] for rule in cluster.ask("vms/db/firewall")["rules"]] == ["www"]
        shown = cluster.apply(file, "--dry-run")
        assert "web now exists as www" in shown
        assert "web now exists as drill" in shown
        beside = cluster.ask(restore, "POST", source="web")["warning"]
        assert "rules of db that name the original neither allow nor deny web" in beside

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)
