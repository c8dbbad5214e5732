"""Ports and addresses that move between VMs and networks."""

import itertools

import pytest

from tests import sampling
from tests.cli.declarative.real_cluster import in_thread, interrupted_after, real_cluster

pytestmark = pytest.mark.slow

SMALL = {"state": "stopped", "memory": "64M", "disks": {"root": {"size": "2M"}}}


def site(*names, subnet="10.20.0.0/24"):
    """The first VM gets the first port and addresses, and so on. They are listed by name."""
    vms = {
        name: SMALL
        | {
            "nics": [
                {"network": "back", "ips": f"10.20.0.{n}", "mac": f"52:54:00:00:00:0{n}"},
                {"network": "lan", "ips": f"192.0.2.{n}"},
            ],
            "publish": f"0.0.0.0:1808{n}:80",
        }
        for n, name in enumerate(names, 2)
    }
    networks = {"back": {"subnets": subnet}, "lan": {"bridge": "br0", "subnets": "192.0.2.0/24"}}
    return {"name": "shop", "networks": networks, "vms": dict(sorted(vms.items()))}


def assert_handed_over(cluster, *names):
    reserved = {one["vm"]: one for one in cluster.ask("networks/back")["nics"]}
    assert len(cluster.ask("networks/back")["nics"]) == len(names)
    for n, name in enumerate(names, 2):
        vm = cluster.ask(f"vms/{name}")
        assert vm["addresses"] == [f"10.20.0.{n}", f"192.0.2.{n}"]
        for one in (vm["nics"][0] | vm, reserved[name]):
            assert one["mac"] == f"52:54:00:00:00:0{n}"
            assert [port["host_port"] for port in one["publish"]] == [18080 + n]


async def test_a_swap_is_completed_after_an_interruption_at_any_step(tmp_path):
    def check(cluster):
        names = ["a", "b"]
        cluster.apply(site(*names))
        for steps in itertools.count(0, sampling.stride(3)):
            names.reverse()
            with interrupted_after(steps):
                was_interrupted = cluster.attempt(site(*names)).stopped_midway
            cluster.apply(site(*names))
            assert_handed_over(cluster, *names)
            if not was_interrupted:
                break
        assert steps > 6

        cluster.apply(site("new", "a"), "--prune", "--yes")
        assert_handed_over(cluster, "new", "a")

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)


async def test_what_cannot_be_handed_over_is_refused_before_any_change(tmp_path):
    def why_refused(cluster, file):
        with interrupted_after(0):
            outcome = cluster.attempt(file)
        assert not outcome.shown
        return outcome.error.why

    def check(cluster):
        cluster.apply(site("a", "b", subnet="10.20.0.0/29"))
        for taken in ("10.20.0.2", "192.0.2.2", "52:54:00:00:00:02", "18082"):
            assert taken in why_refused(cluster, site("c", subnet="10.20.0.0/29"))
        assert "br9" in why_refused(cluster, {"networks": {"other": {"bridge": "br9"}}})
        others = {f"c{n}": SMALL | {"nics": ["back"]} for n in range(4)}
        assert "no free address" in why_refused(cluster, {"vms": others})
        others.popitem()
        cluster.apply({"vms": others})
        swap = site("b", "a", subnet="10.20.0.0/29")
        assert "a swap needs one free address" in why_refused(cluster, swap)

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)


async def test_a_published_port_that_was_closed_by_hand_is_shown(tmp_path):
    def check(cluster):
        file = site("a")
        file["vms"]["a"]["firewall"] = {"rules": "allow tcp:22"}
        assert "published port" not in cluster.apply(file)
        cluster.ask("vms/a/firewall/rules/2", "DELETE")
        assert "kept: firewall: published port tcp:80: closed" in cluster.apply(file)

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)
