"""Files with grants and protections, at two paired sites whose VMs stay stopped."""

import contextlib
import time
from unittest.mock import patch

import pytest
import yaml

from novacron.cli.declarative.cluster import Cluster
from novacron.cli.declarative.site import read_site
from novacron.cli.stored import ArgumentError
from novacron.orchestration.sites.protection import administration
from novacron.orchestration.sites.recovery import hearing
from tests.api.nodes import Node
from tests.cli.declarative.real_cluster import RealCluster, in_thread
from tests.cli.declarative.test_site import assert_marked_lines
from tests.orchestration.sites.recovery.test_two_sites import sites
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.waiting import wait_until

TINY = {"state": "stopped", "memory": "64M", "disks": {"root": {"size": "1M"}}}
UNCHANGED = "nothing to change"


def test_values_mean_what_the_options_do(tmp_path):
    (path := tmp_path / "site.yaml").write_text("""\
Sites:
  DR: {storage: 1.5 TiB, networks: [Default_Lan], projects: Shop, may-start: Yes, min_history: 1h30m}
protections:
  prod: {site: DR, tags: Prod, every: 90s, keep: 0, limit: none, map_pool: fast=local}
  lan: {site: dr, vms: db, map_network: {LAN: dr-lan}, limit: 50Mbit}
""")
    site = read_site(str(path))
    assert site.partners["dr"] == {
        "storage_bytes": 3 << 39,
        "networks": ["lan"],
        "projects": ["shop"],
        "may_start": True,
        "min_history_seconds": 5400,
    }
    assert site.protections == {
        "prod": {"site": "dr", "tags": ["prod"], "every_seconds": 90, "keep_seconds": 0}
        | {"limit_bits_per_second": 0, "pool_map": {"fast": "local"}},
        "lan": {"site": "dr", "vms": ["db"], "network_map": {"lan": "dr-lan"}}
        | {"limit_bits_per_second": 50_000_000},
    }
    text = """\
protections:
  a:
    every: 60  # for example 1m
    keep: 2y  # to 366d
    map_pool: fast  # HERE=THERE
    map_network: {lan: a, LAN: b}  # mapped twice
sites:
  dr:
    storage: 2  # 2G
    token: ncp_0123  # unknown key
"""
    path.write_text(text)
    with pytest.raises(ArgumentError) as caught:
        read_site(str(path))
    assert_marked_lines(text, caught.value.why)


def protections(cluster):
    return {one["name"]: one for one in cluster.ask("site-status")["protections"]}


def problems(cluster, file, *options):
    shown, error = cluster.attempt(file, *options)
    assert error is not None, shown
    return error.why


def shop(**changes):
    return {
        "name": "shop",
        "vms": {"db": TINY | {"tags": ["prod"]}, "web": TINY | {"after": ["db"]}},
        "sites": {"dr": {"storage": "2T"}},
        "protections": {"main": {"site": "dr", "vms": ["db"], "every": "1h", "limit": "50Mbit"}},
    } | changes


def create_and_print(main):
    unpaired = shop(sites={"far": {}}, protections={"a": {"site": "far", "tags": "prod"}})
    assert problems(main, unpaired).count("run `novacron site add far` here") == 2
    mapped = {"main": {"site": "dr", "vms": "db", "map_pool": {"local": "ssd"}}}
    assert "site edit main --pools local,ssd" in problems(main, shop(protections=mapped))
    assert "dry run: 4 of 4" in main.apply(shop(), "--dry-run")
    assert not main.names("vms")
    assert not protections(main)

    assert "storage: 1T -> 2T" in main.apply(shop())
    assert main.ask("sites/dr")["grants"]["storage_bytes"] == 2 << 40
    made = protections(main)["main"]
    assert (made["vms"], made["every_seconds"], made["managed_by"]) == (["db"], 3600, "shop")
    assert UNCHANGED in main.apply(shop(), "--prune")
    printed = main.site_as_yaml("dr")
    assert yaml.safe_load(printed)["protections"]["main"]["limit"] == "50Mbit"
    assert UNCHANGED in main.apply(printed)


def move_and_prune(main):
    main.ask("site-protections", "POST", site="dr", tags=["hand"])
    taking = {"other": {"site": "dr", "tags": ["hand"]}}
    assert "the file has not created" in problems(main, shop(protections=taking))

    both = shop()["protections"] | {"old": {"site": "dr", "tags": ["a", "b"], "keep": "7d"}}
    main.apply(shop(protections=both))
    swapped = {"old": {"site": "dr", "tags": ["c"]}, "new": {"site": "dr", "tags": ["a", "b"]}}
    main.apply(shop(protections=shop()["protections"] | swapped))
    old = protections(main)["old"]
    assert (old["tags"], old["keep_seconds"], old["managed_by"]) == (["c"], 7 * 86400, "shop")

    renamed = shop()["protections"] | {"newer": swapped["new"]}
    shown = main.apply(shop(protections=renamed), "--prune", "--yes")
    assert shown.index("created protection newer") < shown.index("deleted protection old")
    assert protections(main).keys() == {"hand", "main", "newer"}
    main.apply({"name": "other", "vms": {}}, "--prune")
    main.apply(shop(), "--prune", "--yes")
    assert protections(main).keys() == {"hand", "main"}

    # The protection names a VM by its id, so a new one of that name is not covered.
    main.ask("vms/db", "DELETE")
    assert "vms: [] -> [db]" in main.apply(shop())
    assert [one["name"] for one in main.ask("site-status")["sent"]] == ["db"]


def apply_in_project(main):
    maps = {"user": "user", "lan": "default_dr-backend"}
    file = {
        "name": "blog",
        "project": "blog",
        "projects": {"blog": {}},
        "protections": {"main": {"site": "dr", "tags": ["prod"], "map_network": maps}},
    }
    main.apply(file)
    made = protections(main)["blog_main"]
    assert made["project"] == "blog"
    assert made["network_map"] == {"user": "user", "blog_lan": "dr-backend"}
    assert UNCHANGED in main.apply(file)
    assert UNCHANGED in main.apply(main.site_as_yaml("dr", "--project", "blog"))
    assert "Without protection blog_main" in main.site_as_yaml("dr")
    main.apply(file | {"protections": {}}, "--prune", "--yes")
    assert protections(main).keys() == {"hand", "main"}


def get_from_older_node(cluster, path, get=Cluster.get):
    return get(cluster, path.replace("former-vm-names", "route-of-a-later-release"))


def switch_away(main, dr):
    wait_until(lambda: any(one["rounds"] for one in dr.ask("site-status")["held"]), every=0.1)
    at_dr = {"name": "shop", "vms": {"db": shop()["vms"]["db"]}}
    assert "holds its copy from site main" in problems(dr, at_dr)
    assert not dr.names("vms")

    id = main.ask("vms/db")["id"]
    assert [dr.elsewhere(one)["kind"] for one in ("db", id)] == ["copy"] * 2
    main.ask("sites/dr/switch", "POST", vms=["db"])
    wait_until(lambda: main.names("vms") == ["web"], every=0.1)
    assert main.elsewhere("db") == main.elsewhere(id) == {"kind": "site", "site": "dr"}
    assert main.elsewhere("never") is None
    shown = main.apply(shop(), "--prune")
    assert "site dr runs it" in shown
    assert UNCHANGED in shown
    changed = shop()
    changed["protections"]["main"]["every"] = "2h"
    changed["vms"]["web"]["cpus"] = 2
    changed["backup_schedules"] = {
        "nightly": {"vms": ["db"], "at": f"{(time.localtime().tm_hour + 12) % 24:02}:00"}
    }
    with patch.object(Cluster, "get", get_from_older_node):
        assert "it would lose db" in main.attempt(changed, "--dry-run")[0]
    main.apply(changed)
    assert UNCHANGED in main.apply(changed)
    assert (main.names("vms"), main.ask("vms/web")["after"]) == (["web"], ["db"])
    assert protections(main)["main"]["vms"] == ["db"]
    without = shop(vms={"web": TINY}, protections={})
    assert "but site dr runs it" in main.apply(without, "--prune", "--dry-run")

    [returning] = protections(dr)
    assert UNCHANGED in dr.apply(at_dr, "--prune")
    assert UNCHANGED in dr.apply({"name": "shop", "vms": {}}, "--prune")
    assert f"Without protection {returning}" in dr.site_as_yaml("main")
    by_tag = at_dr | {"protections": {"back": {"site": "main", "tags": "prod"}}}
    assert f"not for db, which protection {returning} names" in dr.apply(by_tag, "--dry-run")
    dr.apply(at_dr | {"protections": {"back": {"site": "main", "vms": "db"}}})
    assert [*protections(dr)] == ["back"]

    main.apply(changed, "--recreate", "db")
    assert [one["id"] for one in main.ask("site-status")["sent"]] == [main.ask("vms/db")["id"]]
    assert UNCHANGED in main.apply(changed)


def lose_the_link(main):
    file = shop(vms={"web": TINY | {"cpus": 1}, "db": TINY})
    file["protections"] = {"renamed": shop()["protections"]["main"]}
    assert "cannot be saved now" in problems(main, file, "--prune", "--yes")
    assert main.ask("vms/web")["cpus"] == 1
    assert "main" in protections(main)
    main.ask("sites/dr/revoke", "POST")
    assert "site add dr --again" in problems(main, file)


@pytest.mark.slow
async def test_a_file_protects_vms_and_follows_a_switch(tmp_path, monkeypatch):
    isolate_restic(tmp_path, monkeypatch)
    monkeypatch.setattr(hearing, "FIRST_ANSWER_SECONDS", 600.0)
    async with sites(tmp_path) as ([main_node], [dr_node]):
        with contextlib.ExitStack() as stack:
            main, dr = (
                stack.enter_context(
                    contextlib.closing(RealCluster(Node(one.real), tmp_path / name))
                )
                for name, one in (("main-1", main_node), ("dr-1", dr_node))
            )
            for step in (create_and_print, move_and_prune, apply_in_project):
                await in_thread(step, main)
            vault = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
            await main_node.call("POST", "backup-targets", name="vault", **vault)
            await in_thread(switch_away, main, dr)
            await dr_node.stop()
            monkeypatch.setattr(administration, "CALL_SECONDS", 0.1)
            await in_thread(lose_the_link, main)
