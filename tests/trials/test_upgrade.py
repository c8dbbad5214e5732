"""A cluster of the last code without a shared state is upgraded node by node, while its machines write."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.lab.privilege import needs_lab
from tests.sampling import soak_only
from tests.trials.site import Host, Site, boot, open_site

pytestmark = [needs_lab, soak_only, pytest.mark.slow]

BEFORE = "79f74ad0ec0044fd5ca9bb31c61535b24bd64a77"


@pytest.fixture
def older(repository: Path, tmp_path: Path) -> Path:
    """That commit, built; it needs a clone with its history."""
    tree = subprocess.check_output(["git", "archive", BEFORE], cwd=repository)
    subprocess.run(["tar", "-x"], input=tree, cwd=tmp_path, check=True)
    build = [sys.executable, "setup.py", "-q", "build_ext", "--inplace"]
    subprocess.run(build, cwd=tmp_path, check=True)
    subprocess.run([sys.executable, "-m", "compileall", "-q", "novacron"], cwd=tmp_path, check=True)
    return tmp_path


def upgrade(site: Site, host: Host) -> None:
    assert host.process.stop() == 0
    site.until_counting(site.hosts)
    host.release = None
    boot([host])
    site.until_whole()


def move(site: Site, name: str, to: Host) -> None:
    assert "it stood still for" in site.places()[name].run("vm", "migrate", name, "--to", to.name)
    site.until_whole()
    assert site.places()[name] is to


def test_machines_move_both_ways_between_releases_and_run_through_the_upgrade(older: Path) -> None:
    with open_site(3) as site:
        first, second, third = site.hosts
        for host in site.hosts:
            host.release = older
        site.form()
        for host, name, pool in ((first, "old", "local"), (second, "shared", "team")):
            host.run("image", "import", str(site.image), "--kind", "disk", "--pool", pool)
            site.create(host, name, "--pool", pool)
        site.until_whole()

        upgrade(site, second)
        site.until(lambda: second.run("nodes").count("older") >= 2, "the older nodes to be known")
        site.create(second, "new")
        site.until_whole()
        for name, home in site.places().items():
            move(site, name, second if home is first else first)
            move(site, name, home)

        upgrade(site, first)
        move(site, "new", third)
        upgrade(site, third)
        site.until_voting(3)
        for name, host in site.places().items():
            move(site, name, site.without([host])[-1])

        # What the older release made can be protected, under the launchers that it started.
        first.run("vm", "edit", "shared", "--on-node-loss", "restart")
        first.run("vm", "restart", "shared", "--force")
        site.until_whole()
