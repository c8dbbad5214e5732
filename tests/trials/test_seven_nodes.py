"""A guest survives its host in the smallest cluster that batches its records by itself."""

from __future__ import annotations

import pytest

from novacron.network.members import MAX_SMALL_CLUSTER
from tests.lab.privilege import needs_lab
from tests.trials.site import open_site

pytestmark = [needs_lab, pytest.mark.slow]


def test_running_guests_fail_over_and_stay_apart() -> None:
    with open_site(MAX_SMALL_CLUSTER + 1) as site:
        site.form()
        site.hosts[0].run("image", "import", str(site.image), "--kind", "disk", "--pool", "team")
        site.until_voting(3)
        voters = {row["name"] for row in site.hosts[0].ask("cluster")["voters"]}
        lost, *others = (host for host in site.hosts if host.name not in voters)
        # The VMs go to nodes that hear of them late, as most nodes of a large cluster do.
        for name in voters:
            site.hosts[0].run("node", "cordon", name)
        survives = ("--pool", "team", "--on-node-loss", "restart")
        for name in ("web", "db"):
            site.create(lost, name, *survives, "--on", lost.name)
        lost.run("vm", "edit", "db", "--away-from", "web")
        site.until_whole()

        with site.cut((lost, other) for other in site.without([lost])):
            lost.power_off()
            site.until_counting(others)
        places = site.places()
        assert places["web"] is not places["db"]
        for name, host in places.items():
            assert host.ask(f"vms/{name}")["taken_from"] == lost.name
