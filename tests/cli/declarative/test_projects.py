"""Files that administrators and members apply in projects."""

import contextlib
import json
import re

import pytest

from novacron.cli.declarative.site import read_site
from novacron.cli.stored import ArgumentError
from tests.api.nodes import paired
from tests.api.projects.teams import token, upload
from tests.cli.declarative.real_cluster import RealCluster, in_thread, real_cluster
from tests.cli.declarative.test_site import assert_marked_lines
from tests.waiting import wait_until

SMALL = "state: stopped, memory: 64M"
BLANK = f"{SMALL}, disks: {{root: {{size: 2M}}}}"
PRUNE = ("--prune", "--yes")
UNCHANGED = "nothing to change\n"

TEAMS = """
networks: {office: {subnets: 10.10.0.0/24}}
projects:
  Blog: {networks: Office, images: [default_base], pools: [team], max_cpu_shares: 400}
"""
SHOP = """
name: base
project: Shop
projects:
  shop: {vms: 3, cpus: 4, memory: 1G, disk: 20M, networks: [office, shop_lan], images: base}
networks: {back: {subnets: 10.20.0.0/24}, lan: {bridge: br0}}
backup_schedules: {nightly: {all: true, at: 2am}}
"""
APP = f"""
name: app
vms:
  web: {{{SMALL}, image: base, nics: office, after: db, firewall: {{rules: [allow 80/tcp from db]}}}}
  db: {{{BLANK}, cpus: 2, firewall: {{rules: [allow 22/tcp from network:office]}}}}
"""
INVALID = f"""\
vms:
  a: {{{BLANK}, nics: user}}  # does not allow the user network
  b: {{{BLANK}, pool: local}}  # does not allow the pool local; use team
  c: {{{BLANK}, nics: shop_back}}  # does not allow the network shop_back
  d: {{{SMALL}, image: shop_base}}  # not found
"""
FOREIGN = """\
vms:
  shop_web: {}  # a file with `project: shop`
  a: {near: shop_db}  # not in project blog
  blog_a: {}  # already in line 3
  b: {firewall: {rules: deny any from default_db}}  # not in project blog
"""


def vms_of(cluster, project):
    return [one["name"] for one in cluster.ask("vms")["vms"] if one["project"] == project]


def an_administrator_declares_projects(cluster):
    assert "project shop not found" in str(cluster.attempt(APP, "--project", "shop").error)
    assert (
        "networks: absent not found"
        in cluster.attempt("projects: {a: {networks: absent}}").error.why
    )
    cluster.apply(TEAMS)
    assert "+ project shop\n    vms: 3" in cluster.apply(SHOP, "--dry-run")
    assert cluster.names("projects") == ["blog", "default"]
    cluster.apply(SHOP)
    assert (cluster.apply(TEAMS), cluster.apply(SHOP)) == (UNCHANGED, UNCHANGED)
    assert cluster.ask("projects/blog")["max_cpu_shares"] == 400
    shop = cluster.ask("projects/shop")
    assert shop["quota"] == {"vms": 3, "cpus": 4, "memory_bytes": 2**30, "disk_bytes": 20 * 2**20}
    assert (shop["networks"], shop["images"]) == (["office", "shop_lan"], ["base"])
    assert sorted(cluster.names("networks")) == ["office", "shop_back", "shop_lan"]
    assert cluster.names("backup-schedules") == ["shop_nightly"]
    shown = cluster.apply("projects: {shop: {memory: none}}")
    assert "memory: 1G -> none" in shown
    assert "kept: vms: 3; cpus: 4" in shown
    assert cluster.ask("projects/shop")["quota"]["memory_bytes"] is None


def projects_share_a_file(cluster, members, monkeypatch):
    with cluster.using(members["shop"]):
        assert "created VM shop_web" in cluster.apply(APP)
        assert cluster.apply(APP) == UNCHANGED
        assert "only in shop" in cluster.attempt(f"project: blog{APP}").error.why
    with cluster.using(members["both"]):
        assert "no role in project default" in cluster.attempt(APP).error.why
        with monkeypatch.context() as patch:
            patch.setenv("NOVACRON_PROJECT", "blog")
            items = json.loads(cluster.apply(APP, "--json"))["items"]
            assert [one["name"] for one in items] == ["blog_db", "blog_web"]
            assert cluster.apply(APP) == cluster.apply(f"project: shop{APP}") == UNCHANGED
        assert (
            "--project says" in cluster.attempt(f"project: shop{APP}", "--project=blog").error.why
        )
        assert_marked_lines(FOREIGN, cluster.attempt(FOREIGN, "--project=blog").error.why)
    assert_marked_lines(INVALID, cluster.attempt(INVALID, "--project=blog").error.why)
    in_default = APP.replace("cpus: 2", "nics: office")
    cluster.apply(in_default)
    assert cluster.apply(in_default, *PRUNE) == UNCHANGED
    assert cluster.apply(APP, "--project=shop", *PRUNE) == UNCHANGED

    for prefix, network, pool in (("shop_", "shop_back", "local"), ("blog_", "office", "team")):
        web, db = cluster.ask(f"vms/{prefix}web"), cluster.ask(f"vms/{prefix}db")
        assert (web["after"], web["image"], web["networks"]) == ([db["name"]], "base", ["office"])
        assert (db["networks"], db["disks"][0]["pool"]) == ([network], pool)
        assert cluster.ask(f"vms/{prefix}web/firewall")["rules"][0]["peer"] == db["name"]


def a_printed_vm_returns_to_its_project(cluster, members):
    assert cluster.as_yaml("web").startswith("vms:\n  web:")
    assert cluster.as_yaml("default_web", "--project=shop").startswith("project: default\n")
    printed = cluster.as_yaml("shop_web")
    assert printed.startswith("project: shop\nvms:\n  web:")
    assert {*re.findall(r"\b(?:shop|default)_\w+", printed)} == {"default_base", "default_office"}
    cluster.ask("vms/shop_web", "DELETE")
    cluster.wait_until_released()
    with cluster.using(members["shop"]):
        cluster.apply(f"name: app\n{printed}")
        assert cluster.as_yaml("web") == printed
    assert cluster.apply(printed) == UNCHANGED


def a_quota_judges_the_whole_file(cluster, members):
    def refusal(text, *options):
        wait_until(lambda: not cluster.ask("projects/shop")["reservations"])
        before = cluster.ask("projects/shop")["used"]
        error = cluster.attempt(text, *options).error
        assert (error.code, cluster.ask("projects/shop")["used"]) == ("project.quota", before)
        assert "nothing was changed" in error.what
        assert "novacron project edit shop" in error.remedy
        return error.why

    with cluster.using(members["shop"]):
        two_more = f"vms: {{a: {{{BLANK}}}, b: {{{BLANK}}}}}"
        assert re.search(r"yaml:1: b: .* 3 VMs: 3 in use, 1 more requested", refusal(two_more))
        disks = "vms: {db: {state: stopped, disks: {root: {size: 12M}, data: {size: 12M}}}}"
        assert re.search("yaml:1: db: .* of disk: .*, 12 MiB more", refusal(disks, "--dry-run"))
        # Growth comes first in the file, and fits only after the other VM has shrunk.
        cluster.apply(
            "vms: {web: {state: stopped, cpus: 3, after: []}, db: {state: stopped, cpus: 1}}"
        )
        assert [cluster.ask(f"vms/shop_{name}")["cpus"] for name in ("web", "db")] == [3, 1]
        replaced = f"name: app\nvms: {{db: {{state: stopped}}, next: {{{BLANK}, cpus: 3}}}}"
        assert "4 vCPUs: 4 in use, 3 more requested" in refusal(replaced)
        assert "VM web in project shop" in cluster.attempt(replaced, "--prune").error.why
        cluster.apply(replaced, *PRUNE)
    cluster.apply(f"project: shop\nprojects: {{shop: {{cpus: 5}}}}\nvms: {{more: {{{BLANK}}}}}")
    assert vms_of(cluster, "shop") == ["shop_db", "shop_more", "shop_next"]


def a_disk_grows_back_into_what_the_trash_is_charged(cluster, members):
    grown = "vms: {db: {state: stopped, disks: {root: {size: 5M}, data: {size: 1M}}}}"
    cluster.ask("vms/shop_db/snapshots", "POST", name="small")
    with cluster.using(members["shop"]):
        cluster.apply(grown)
        cluster.ask("vms/shop_db/restore", "POST", snapshot="small")
        wait_until(lambda: not cluster.ask("projects/shop")["reservations"])
        used = cluster.ask("projects/shop")["used"]["disk_bytes"]
        cluster.ask("projects/shop", "PATCH", disk_bytes=used)
        error = cluster.attempt(grown.replace("data", "logs")).error
        assert "nothing was changed" in error.what
        assert error.why.endswith(", 1 MiB more requested")
        cluster.apply(grown)
    assert [one["size_bytes"] >> 20 for one in cluster.ask("vms/shop_db")["disks"]] == [5, 1]
    cluster.ask("projects/shop", "PATCH", disk_bytes=20 * 2**20)


def only_an_administrator_changes_the_rest(cluster, members):
    with cluster.using(members["shop"]):
        assert cluster.apply(SHOP.replace("cpus: 4, memory: 1G", "cpus: 5")) == UNCHANGED
        text = "networks: {new: {subnets: 10.40.0.0/24}}\nprojects: {shop: {vms: 9}}"
        why = cluster.attempt(f"{text}\nvms: {{db: {{{SMALL}, tags: a}}}}").error.why
        assert why == "only an administrator can create network shop_new, or update project shop"
        assert cluster.ask("vms/shop_db")["tags"] == []
        assert "only an administrator can delete it" in cluster.apply("name: base\nvms: {}", *PRUNE)


def members_keep_schedules_of_their_own(cluster, members):
    def owners():
        found = cluster.ask("backup-schedules")["schedules"]
        return {one["name"]: one["by_members"] for one in found}

    own = "name: own\nproject: shop\nbackup_schedules: {weekly: {vms: db, at: 3am, keep_last: 2}}"
    with cluster.using(members["shop"]):
        assert "it keeps all backups until an administrator" in cluster.apply(own)
        assert cluster.apply(own).endswith(f"does not allow delete-backups)\n{UNCHANGED}")
        why = cluster.attempt(own.replace("weekly", "nightly")).error.why
        assert why == "only an administrator can update backup schedule shop_nightly"
    assert "stays a schedule of the project's members" in cluster.apply(own.replace("3am", "4am"))
    assert owners() == {"shop_nightly": False, "shop_weekly": True}
    with cluster.using(members["shop"]):
        cluster.apply("name: own\nvms: {}", *PRUNE)
        assert owners() == {"shop_nightly": False}
    cluster.apply(own.replace("2}", "2, by_members: true}"))
    assert owners()["shop_weekly"]
    assert "replaces the members' schedule" in cluster.apply(own.replace("own", "other"))
    assert not owners()["shop_weekly"]
    cluster.ask("backup-schedules/shop_weekly", "DELETE")


def pruning_stays_in_its_project(cluster, members):
    with cluster.using(members["shop"]):
        cluster.apply("name: app\nvms: {}", *PRUNE)
    assert (vms_of(cluster, "shop"), vms_of(cluster, "default")) == (["shop_more"], ["db", "web"])
    for name in ("app", "base"):
        cluster.apply(f"name: {name}\nvms: {{}}", *PRUNE)
    assert cluster.names("vms") == ["blog_db", "blog_web", "shop_more"]
    assert cluster.names("backup-schedules") == ["shop_nightly"]

    cluster.ask("vms/shop_more", "DELETE")
    cluster.apply("projects: {blog: {networks: [office, shop_back]}}")
    cluster.apply("project: blog\nvms: {db: {state: stopped, nics: [office, back]}}")
    assert "in use by blog_db" in cluster.apply("name: base\nproject: shop\nvms: {}", *PRUNE)
    assert sorted(cluster.names("networks")) == ["office", "shop_back"]
    assert (cluster.names("backup-schedules"), len(cluster.names("projects"))) == ([], 3)


def a_default_network_belongs_to_its_project(cluster):
    bare = f"project: bare\nprojects: {{bare: {{}}}}\nvms: {{a: {{{BLANK}}}}}"
    assert "no NIC" in cluster.apply(bare)
    assert cluster.apply(bare) == cluster.apply(cluster.as_yaml("bare_a")) == UNCHANGED
    cluster.ask("networks/shop_back", "PATCH", default=True)
    cluster.apply(f"vms: {{plain: {{{BLANK}}}}}")
    assert [nic["kind"] for nic in cluster.ask("vms/plain")["nics"]] == ["user"]


@pytest.mark.slow
async def test_files_are_applied_in_projects(tmp_path, monkeypatch):
    (pool := tmp_path / "team").mkdir()
    async with real_cluster(tmp_path, {"vm.pools": {"team": str(pool)}}) as cluster:
        await upload(cluster.node, "base")
        await in_thread(an_administrator_declares_projects, cluster)
        members = {
            "shop": await token(cluster.node, "shop"),
            "both": await token(cluster.node, "shop", "blog"),
        }
        await in_thread(projects_share_a_file, cluster, members, monkeypatch)
        for step in (
            a_printed_vm_returns_to_its_project,
            a_quota_judges_the_whole_file,
            a_disk_grows_back_into_what_the_trash_is_charged,
            only_an_administrator_changes_the_rest,
            members_keep_schedules_of_their_own,
            pruning_stays_in_its_project,
        ):
            await in_thread(step, cluster, members)
        await in_thread(a_default_network_belongs_to_its_project, cluster)


@pytest.mark.slow
async def test_a_file_still_applies_when_its_images_and_networks_are_withdrawn(tmp_path):
    shared = """
    networks: {office: {subnets: 10.10.0.0/24}, lab: {subnets: 10.11.0.0/24}}
    projects: {shop: {networks: [office, lab], images: [base, cd, linux]}}
    """

    def check(cluster, member):
        firewall = "firewall: {rules: [allow 22/tcp from network:lab]}"
        app = f"""
        name: app
        vms:
          web: {{{SMALL}, image: base, isos: cd, kernel: linux, nics: office, {firewall}}}
          db: {{{SMALL}, image: "{cluster.ask("images/base")["sha256"]}", nics: default_office}}
        """
        with cluster.using(member):
            cluster.apply(app)
            printed = cluster.as_yaml("web")
            cluster.ask("projects/shop", "PATCH", networks=[], images=[])
            assert cluster.apply(app, *PRUNE) == cluster.apply(printed) == UNCHANGED
            assert cluster.as_yaml("web") == printed
            assert "updated VM shop_web" in cluster.apply(app.replace("22/tcp", "23/tcp"))
            assert "image base not found" in cluster.attempt(app.replace("web:", "new:")).error.why
            assert "fixed when" in cluster.attempt(app.replace("base", "other")).shown
        assert cluster.apply(app, "--project=shop") == UNCHANGED

    async with real_cluster(tmp_path) as cluster:
        for name, kind in (("base", "disk"), ("cd", "iso"), ("linux", "boot")):
            await upload(cluster.node, name, kind)
        await in_thread(cluster.apply, shared)
        await in_thread(check, cluster, await token(cluster.node, "shop"))


@pytest.mark.slow
async def test_a_moved_vm_is_shown_and_printed_without_its_former_neighbours(tmp_path):
    former = f"""
    networks: {{office: {{subnets: 10.10.0.0/24}}}}
    projects: {{blog: {{networks: office}}}}
    vms:
      db: {{{BLANK}, nics: office}}
      web: {{{BLANK}, nics: office, firewall: {{rules: [allow 80/tcp from db]}}}}
    """

    def check(cluster, member):
        cluster.ask("vms/web", "PATCH", name="blog_web")
        cluster.ask("vms/db", "PATCH", name="payroll")
        with cluster.using(member):
            assert "#   allow tcp:80 from a VM" in (printed := cluster.as_yaml("web"))
            assert "updated" not in cluster.apply(printed)
            shown = cluster.apply(
                "vms: {web: {state: stopped, firewall: {rules: []}}}", "--dry-run"
            )
            assert "- firewall rule: allow tcp:80 from a VM (in another project)" in shown
        [rule] = cluster.ask("vms/blog_web/firewall")["rules"]
        assert rule["peer"] == "payroll (in another project)"

    async with real_cluster(tmp_path) as cluster:
        await in_thread(cluster.apply, former)
        await in_thread(check, cluster, secret := await token(cluster.node, "blog"))
        async with cluster.node.client(secret) as member:
            [rule] = (await member.get("/vms/web/firewall")).json()["rules"]
            assert rule["peer"] == "a VM (in another project)"
            assert (await member.get("/vms/web")).json()["console_log"] == ""


@pytest.mark.slow
async def test_a_members_file_reaches_other_nodes(tmp_path):
    def check(cluster):
        cluster.apply(
            f"project: shop\nprojects: {{shop: {{vms: 3}}}}\nvms: {{db: {{{BLANK}, node: b}}}}"
        )
        cluster.apply(f"name: app\nvms: {{web: {{{BLANK}, node: b}}}}")
        request = {"name": "deploy", "role": "operator", "resources": ["project:shop"]}
        with cluster.using(cluster.ask("tokens", "POST", scope="node", **request)["secret"]):
            app = f"name: app\nvms: {{web: {{{BLANK}, node: b, pool: local, near: db}}}}"
            cluster.apply(app)
            assert cluster.ask("nodes/b/vms/shop_web")["near"] == ["shop_db"]
            assert cluster.apply(app) == UNCHANGED
            cluster.apply("name: app\nvms: {}", *PRUNE)
        assert [one["name"] for one in cluster.ask("nodes/b/vms")["vms"]] == ["shop_db", "web"]

    async with paired(tmp_path) as pair:
        with contextlib.closing(RealCluster(pair.a, tmp_path)) as cluster:
            await in_thread(check, cluster)


def test_a_project_is_read_as_it_was_typed(tmp_path):
    (path := tmp_path / "site.yaml").write_text(
        "projects: {Shop: {CPUS: Unlimited, vms: 0, disk: 2 TiB, pools: ALL, allow: [Ports, user_network]}}"
    )
    assert read_site(str(path)).projects["shop"] == {
        "cpus": -1,
        "vms": 0,
        "disk_bytes": 2**41,
        "pools": [],
        "allows": ["ports", "user-network"],
    }
    text = """\
project: my_shop  # invalid project name
projects:
  a.b: {}  # invalid project name
  shop:
    cpus: -1  # a whole number, or none
    pools: none  # a project needs a pool
    allow: root  # unknown permission
vms:
  web: {disks: {shop_data: {size: 1G}}}  # invalid name
"""
    path.write_text(text)
    with pytest.raises(ArgumentError) as refusal:
        read_site(str(path))
    assert_marked_lines(text, refusal.value.why)
