"""Dry runs, checks and changes in a cluster of this release and the last one without plans."""

from __future__ import annotations

import pytest

from novacron.system import exits
from tests.lab.privilege import needs_lab
from tests.trials.releases import runnable_release
from tests.trials.site import Host, open_site

pytestmark = [needs_lab, pytest.mark.slow]

WITHOUT_PLANS = "290191266374bb4fa9251587ea69d55b07b9757f"


def said(host: Host, line: str, status: int = exits.OK) -> str:
    """By this release's command line, whichever release the node runs."""
    done = host.attempt(*line.split())
    assert done.status == status, (line, done)
    return done.out + done.err


def test_an_older_node_takes_no_dry_run_for_the_change_and_blocks_no_change() -> None:
    with open_site(2) as site:
        new, old = site.hosts
        old.release = runnable_release(WITHOUT_PLANS)
        site.form()

        def autostarts() -> dict[str, str]:
            return {vm: h.ask(f"vms/{vm}")["autostart"] for h in site.hosts for vm in h.vms()}

        def are_up() -> bool:
            rows = (row for host in site.hosts for row in host.ask("cluster/nodes")["nodes"])
            return [row["status"] for row in rows] == ["up"] * 4

        site.until(are_up, "the nodes to see each other")
        options = "--disk 4M --memory 64M --no-start --autostart always"
        for host, vm in ((new, "web"), (old, "db")):
            said(new, f"vm create {vm} --on {host.name} {options}")
        site.until(
            lambda: "db   yes    autostart" in new.attempt("vm", "check").out, "the record of db"
        )
        assert f"{old.name} runs an older release" in said(new, "vm check", exits.DEGRADED)
        assert "runs an older release" in said(old, "vm check", exits.FAILED)

        for change in ("vm edit {} --autostart last --dry-run", "vm delete {} --dry-run"):
            assert "web loses autostart" in said(new, change.format("web"))
            assert "runs an older release" in said(new, change.format("db"))
            for vm in ("web", "db"):
                assert "cannot plan this change" in said(old, change.format(vm), exits.FAILED)
        for host in site.hosts:
            assert "unknown: " in said(host, f"vm migrate db --to {new.name} --dry-run")
            assert "unknown: " in said(host, f"node drain {old.name} --dry-run")
        assert autostarts() == {"web": "always", "db": "always"}
        assert [*old.vms()] == ["db"]

        assert "web loses autostart" in said(old, "vm edit web --autostart last")
        said(new, "vm edit db --autostart last")
        assert autostarts() == {"web": "last", "db": "last"}
        old.run("vm", "delete", "web")
        said(old, "vm delete db")
        assert autostarts() == {}

        file = old.data.with_name("file.yaml")
        file.write_text("vms:\n  mail: {memory: 64M, state: stopped, disks: {root: {size: 4M}}}\n")
        assert "unknown: " in said(old, f"apply {file} --dry-run")
        assert autostarts() == {}
        said(old, f"apply {file}")
        assert [*autostarts()] == ["mail"]
