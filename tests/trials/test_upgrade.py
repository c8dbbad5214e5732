"""Clusters of earlier releases are upgraded node by node, while their VMs write."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from novacron.cluster.collections.collection import Collection, T
from novacron.cluster.members import CERTIFICATES, MEMBERS
from novacron.cluster.trust.authority_records import JOIN_TOKENS, REVOCATIONS
from novacron.data_directory import DataDirectory
from novacron.orchestration.nodes.name_records import VM_NAMES
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.storage.images.records import IMAGE_USES, IMAGES, POOLS
from novacron.security.pki import join_tokens
from tests.integration.joining_nodes import Machine
from tests.lab.privilege import needs_lab
from tests.sampling import EVERY, soak_only
from tests.trials.faults import power_cut
from tests.trials.releases import runnable_release
from tests.trials.site import Host, Site, boot, open_site

pytestmark = [needs_lab, pytest.mark.slow]

RELEASE = "ca96932b"
# Never released. It migrates VMs with their files, but cannot prove that it shares a pool.
WITHOUT_SHARED_STATE = "87561d21e3d1db72da5102829a8697067d596a13"

PROTECTED = ("--on-node-loss", "restart")


def upgrade(site: Site, host: Host) -> None:
    host.stop()
    site.until_counting(site.hosts)
    host.release = None
    boot([host])


def vms_of(site: Site) -> dict[str, dict[str, Any]]:
    """Each node's own VMs, by NAME@NODE."""
    return {
        f"{name}@{host.name}": host.ask(f"vms/{vm['id']}")
        for host in site.hosts
        for name, vm in host.vms().items()
    }


def processes(site: Site) -> dict[str, int | None]:
    return {name: vm["pid"] for name, vm in vms_of(site).items()}


def wait_until_settled(site: Site) -> None:
    """All nodes vote and see each other, and every guest counts and is as protected as it should be."""
    site.until_voting(3)

    def settled() -> bool:
        nodes = [node for host in site.hosts for node in host.ask("cluster/nodes")["nodes"]]
        vms = vms_of(site).values()
        return all(node["status"] == "up" for node in nodes) and not any(
            vm.get("exposed") for vm in vms
        )

    site.until(settled, "all nodes to be up, and the VMs protected", every=1.0)
    site.until_counting(site.hosts)


def upgrade_without_disturbance(site: Site, host: Host) -> None:
    wait_until_settled(site)
    before = processes(site)
    upgrade(site, host)
    wait_until_settled(site)
    assert processes(site) == before, "a guest restarted or failed over"
    listed = {host.name: host.ask("cluster/vms") for host in site.hosts}
    for answer in listed.values():
        assert len(answer["vms"]) + len(answer["elsewhere"]) == len(before), listed


def migrate(site: Site, through: Host, name: str, to: Host) -> None:
    through.run("vm", "migrate", name, "--to", to.name)
    site.until_counting([to], [name])


def missing_nodes(host: Host, subject: str) -> dict[str, str]:
    return {one["name"]: one["reason"] for one in host.ask(f"cluster/{subject}")["missing_nodes"]}


def records(host: Host, collection: Collection[T]) -> dict[str, T]:
    """The collection as it has arrived in the node's copy of the shared state."""
    path = DataDirectory(host.data).state / "collections.db"
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as copy:
        rows = copy.execute("SELECT key, value FROM record").fetchall()
    return {
        key.removeprefix(collection.prefix): collection.decode(value)
        for key, value in rows
        if key.startswith(collection.prefix)
    }


def wait_for_records(
    site: Site, collection: Collection[T], summary: Callable[[dict[str, T]], object], wanted: object
) -> None:
    def found() -> list[object]:
        return [summary(records(host, collection)) for host in site.hosts]

    try:
        site.until(lambda: found() == [wanted] * 3, f"the collection {collection.name}")
    except AssertionError as error:
        error.add_note(f"wanted {wanted}, found {found()}")
        raise


def join(newcomer: Machine, through: Host, token: str, *, fails: int = 0) -> None:
    with through.namespace.entered():
        newcomer.run("join", through.rest, "--token", token, fails=fails)


def check_vms(site: Site) -> None:
    vms = {(host.id, name, vm["id"]) for host in site.hosts for name, vm in host.vms().items()}
    wait_for_records(
        site, VMS, lambda found: {(one.node, one.vm().name, id) for id, one in found.items()}, vms
    )
    wait_for_records(
        site,
        VM_NAMES,
        lambda found: {
            (holder.node, name, id) for name, one in found.items() for id, holder in one.vms.items()
        },
        vms,
    )


def check_images(site: Site) -> None:
    held = [(host, image) for host in site.hosts for image in host.ask("images")["images"]]
    wait_for_records(
        site,
        IMAGES,
        lambda found: {
            (node, id, sha256)
            for sha256, content in found.items()
            for id, file in content.files.items()
            for node in file.nodes
        },
        {(host.id, image["id"], image["sha256"]) for host, image in held},
    )
    wait_for_records(
        site,
        IMAGES,
        lambda found: sorted(name for content in found.values() for name in content.image_names()),
        ["counter", "data", "data"],
    )
    vms = set(vms_of(site))
    wait_for_records(
        site,
        IMAGE_USES,
        lambda found: {f"{use.user}@{use.node_name}" for use in found.values()} & vms,
        vms,
    )
    wait_for_records(
        site,
        POOLS,
        lambda found: {
            node: {pool.name: pool.shared for pool in one.pools} for node, one in found.items()
        },
        {host.id: {"local": False, "team": True} for host in site.hosts},
    )


def test_a_cluster_of_the_release_upgrades_under_running_vms_and_keeps_its_records(
    tmp_path: Path,
) -> None:
    release = runnable_release(RELEASE)
    with open_site(3) as site:
        a, b, c = site.hosts
        for host in site.hosts:
            host.release = release
        site.form()
        a.run("image", "import", str(site.image), "--kind", "disk", "--pool", "team")
        contents = {}
        for host in (b, c):
            file = site.image.with_name(f"{host.name}.raw")
            file.write_bytes(host.name.encode().ljust(2**20, b"\0"))
            host.run("image", "import", str(file), "--kind", "disk", "--name", "data")
            contents[host.name] = host.ask("images/data")["sha256"]
        unused_token = a.token("--ttl", "2h")
        join(stolen := Machine(tmp_path, "stolen"), a, used_token := a.token())
        [revoked_serial] = a.json("certificate", "revoke", stolen.id)["revoked"]
        site.until_voting(3)
        site.create(a, "db", "--on", a.name, "--pool", "team", *PROTECTED)
        site.create(b, "mail", "--on", b.name, "--replicate", "1m", *PROTECTED)
        site.create(c, "web", "--on", c.name)
        a.run("vm", "create", "web", "--on", a.name, "--image", "counter", "--no-start")
        created = {name: vm["id"] for name, vm in vms_of(site).items()}

        upgrade_without_disturbance(site, b)
        site.until(lambda: missing_nodes(b, "events") == {}, "the events of the older nodes")
        older = {a.name: "older", c.name: "older"}
        site.until(lambda: missing_nodes(b, "audit") == older, "the older nodes to be named")
        site.create(b, "on-old", "--on", c.name)
        site.create(c, "on-new", "--on", b.name)
        migrate(site, c, "db", b)
        migrate(site, b, "db", a)

        upgrade_without_disturbance(site, a)
        migrate(site, a, "db", c)
        migrate(site, a, "on-old", a)
        migrate(site, c, "on-new", c)
        upgrade_without_disturbance(site, c)

        vms = vms_of(site)
        assert {vm["id"] for vm in vms.values()} == {*created.values(), *site.vms.values()}
        assert not any(vm.get("taken_from") for vm in vms.values())
        wait_for_records(
            site,
            MEMBERS,
            lambda found: {id: (one.name, one.address) for id, one in found.items()},
            {host.id: (host.name, host.peer) for host in site.hosts},
        )
        check_vms(site)
        check_images(site)
        for host in (a, c):
            assert b.json("vm", "show", f"web@{host.name}")["id"] == created[f"web@{host.name}"]
        for node, sha256 in contents.items():
            assert a.json("image", "show", f"data@{node}")["sha256"] == sha256
        assert len(set(contents.values())) == 2
        assert "already" in b.run("vm", "create", "web", "--image", "counter", fails=1)
        # This node has a local copy of the shared image, which the release made for it.
        site.create(b, "late", "--on", b.name, "--pool", "team", *PROTECTED)
        wait_until_settled(site)
        revoking = ("audit", "show", "--cluster", "--action", "certificate.revoke")
        site.until(
            lambda: [record["node"] for record in c.json(*revoking)["records"]] == [a.name],
            "the audit record that the release wrote on another node",
        )

        wait_for_records(site, REVOCATIONS, set, {revoked_serial})
        wait_for_records(
            site,
            CERTIFICATES,
            lambda found: {one.node_id: one.revoked is not None for one in found.values()},
            {host.id: False for host in site.hosts} | {stolen.id: True},
        )
        unused_id = join_tokens.parse(unused_token).id
        wait_for_records(
            site,
            JOIN_TOKENS,
            lambda found: [id for id, token in found.items() if token.used is None],
            [unused_id],
        )
        # Under the release, only the first node could admit anybody.
        site.until(lambda: c.name in c.ask("cluster")["authority"]["holders"], "the CA key")
        newcomer = Machine(tmp_path, "newcomer")
        join(newcomer, c, used_token, fails=1)
        join(newcomer, c, unused_token)

        if EVERY:
            # It still runs under the launcher and the watchdog of the release.
            with power_cut(site, [c]):
                site.until_counting([a, b], ["db"])


def move(site: Site, name: str, to: Host) -> None:
    printed = site.places()[name].run("vm", "migrate", name, "--to", to.name)
    # Only a live migration has a downtime. Earlier releases word it differently.
    assert re.search(r"(downtime|stood still for) \d+ ms", printed)
    site.until_whole()
    assert site.places()[name] is to


@soak_only
def test_a_cluster_without_a_shared_state_upgrades_and_migrates_both_ways() -> None:
    older = runnable_release(WITHOUT_SHARED_STATE)
    with open_site(3) as site:
        first, second, third = site.hosts
        for host in site.hosts:
            host.release = older
        site.form()
        for host, name, pool in ((first, "old", "local"), (second, "shared", "team")):
            host.run("image", "import", str(site.image), "--kind", "disk", "--pool", pool)
            site.create(host, name, "--pool", pool)
        site.create(first, "visitor", "--pool", "team")
        site.until_whole()

        upgrade(site, second)
        site.until_whole()
        site.until(lambda: second.run("nodes").count("older") >= 2, "the older nodes to be known")
        site.create(second, "new")
        site.until_whole()
        for name, home, away in (("old", first, second), ("new", second, first)):
            move(site, name, away)
            move(site, name, home)
        move(site, "visitor", second)
        # The older node lacks vm.found, so no probe can prove that it shares the pool.
        refusal = second.run("vm", "migrate", "shared", "--to", first.name, fails=1)
        assert "older release" in refusal
        assert "upgrade" in refusal
        site.until_whole()
        assert site.places()["shared"] is second

        upgrade(site, first)
        site.until_whole()
        move(site, "shared", first)
        move(site, "new", third)
        upgrade(site, third)
        site.until_whole()
        site.until_voting(3)
        for name, host in site.places().items():
            move(site, name, site.without([host])[-1])

        # What the older release made can be protected, under the launchers that it started.
        first.run("vm", "edit", "shared", "--on-node-loss", "restart")
        first.run("vm", "restart", "shared", "--force")
        site.until_whole()
