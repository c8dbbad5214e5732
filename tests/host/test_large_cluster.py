"""A guest fails over on the path of a large cluster, beside a node of the previous release.

Three hosts vote. Only a fourth gets its records late, as most nodes of a large cluster do. The
node of the previous release works as in a small cluster, and is upgraded in the end.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from novacron import __version__
from novacron.pacing import cluster_size
from tests.host import builds
from tests.host.hosts import Host, Site, wait_for
from tests.host.witnessed import Witnessed
from tests.model.cluster.witness import build_image
from tests.trials.releases import require_commit


@pytest.fixture(scope="module")
def hosts(site: Site) -> list[Host]:
    """The first is of the previous release, and the last is no voter."""
    require_commit(builds.PREVIOUS_RELEASE)
    old, second, third, spare = (site.add_host() for _ in range(4))

    def install(host: Host) -> None:
        host.show_boot_id_to_node()
        if host is old:
            host.install_previous_release()
        else:
            host.install()
        host.prepare_for_failover()
        if host is not old:  # The join restarts its node.
            host.run(f"echo {cluster_size.VARIABLE}=1 | sudo tee -a /etc/novacron/environment")

    with ThreadPoolExecutor() as pool:
        list(pool.map(install, site.hosts))
    site.join_hosts()
    site.members = [old, second, third]
    site.wait_for_voters()
    token = shlex.quote(old.novacron(f"cluster add {spare.name}"))
    spare.run(f"echo {token} | sudo novacron cluster join --token-file -")

    def shown(command: str) -> dict:
        return json.loads(spare.attempt(f"sudo novacron {command} --json").stdout or "{}")

    def has_met_all() -> bool:
        return [node["status"] for node in shown("nodes").get("nodes", ())] == ["up"] * 4

    wait_for(has_met_all, f"{spare.name} to meet all nodes")
    wait_for(lambda: shown("cluster status").get("mode") == "raft", "the cluster state")
    return list(site.hosts)


@pytest.fixture(scope="module")
def witnessed(site: Site, hosts: list[Host]) -> Iterator[Witnessed]:
    """A fail-over VM that the spare node has placed on the old one. No third node may run it."""
    old, *current = hosts
    spare = current[-1]
    spare.put(build_image(site.directory), "witness.raw")
    spare.novacron("image import witness.raw --kind disk --pool team")
    for host in current:
        host.novacron("node cordon")
    spare.novacron("vm create shop --image witness --pool team --memory 64M --on-node-loss restart")
    spare.novacron("node uncordon")
    # It polls the first of these, which stays up. A call to the spare node would fetch its records.
    with closing(Witnessed(site, [*current, old], "shop")) as found:
        yield found


def fail_over(witnessed: Witnessed, lost: Host, heir: Host) -> None:
    """The guest must start exactly once more, on *heir*, with all that it has written."""
    witnessed.wait_until_protected()
    starts = witnessed.starts()["shop"]
    assert starts[-1] == lost.name
    lost.cut_power()
    wait_for(lambda: witnessed.starts()["shop"] != starts, "the fail-over")
    assert witnessed.starts()["shop"] == [*starts, heir.name]
    assert heir.json("vm show shop")["taken_from"] == lost.name


def test_the_environment_file_makes_nodes_work_as_in_a_large_cluster(hosts: list[Host]) -> None:
    figures = [host.json("components network")["figures"] for host in hosts]
    assert [one.get("large_cluster") for one in figures] == [False, True, True, True]


def test_a_node_that_is_no_voter_takes_a_vm_from_the_previous_release(
    hosts: list[Host], witnessed: Witnessed
) -> None:
    old, second, _, spare = hosts
    assert spare.name not in {voter["name"] for voter in second.json("cluster status")["voters"]}
    fail_over(witnessed, old, spare)
    assert second.json("vm show shop")["node"] == spare.name


def test_the_previous_release_returns_and_takes_the_vm_from_that_node(
    site: Site, hosts: list[Host], witnessed: Witnessed
) -> None:
    old, *_, spare = hosts
    old.boot()
    site.wait_for_voters()
    wait_for(lambda: not old.json("vm list --here")["vms"], "the old host to give up its record")
    assert not old.qemu_pids()
    fail_over(witnessed, spare, old)


def test_the_previous_release_is_upgraded_by_the_guide_under_its_vm(
    site: Site, hosts: list[Host]
) -> None:
    old, second, *_ = hosts
    note, pids = f"older than NovaCron {__version__}: {old.name} (", old.qemu_pids()
    assert note in second.novacron("nodes")
    old.upgrade()
    site.wait_for_voters()
    wait_for(lambda: note not in second.novacron("nodes"), "the node to report its new release")
    wait_for(lambda: second.state("shop") == "running", "the VM to be listed as running")
    assert old.qemu_pids() == pids != set()
    second.novacron("vm stop shop --force")
    assert not old.qemu_pids()
