"""What an unchanged file costs a node grows no faster than the file. Counted in lines of Python."""

from __future__ import annotations

import contextlib
import sys
import types
from collections import defaultdict
from unittest.mock import patch

import pytest

import novacron
from novacron.api.rest.router import Router
from novacron.cluster.state.component import StateComponent
from novacron.orchestration.nodes.vm_catalog.records import VMS
from tests.api.nodes import paired
from tests.cli.declarative.real_cluster import RealCluster, in_thread, real_cluster
from tests.waiting import until

pytestmark = pytest.mark.slow

FEW, MANY = 3, 15
VM = {"state": "stopped", "memory": "64M", "disks": {"root": {"size": "1M"}}}
RULES = [
    "allow tcp:22 from vm-0",
    "deny tcp:25 from network:back",
    "deny tcp:25 to network:back",
    "allow tcp:80 from network:back",
]


@types.coroutine
def _traced(coroutine, trace):
    """Trace only this coroutine, and none of what the node does between its steps."""
    sent = None
    while True:
        earlier = sys.gettrace()
        sys.settrace(trace)
        try:
            waits_for = coroutine.send(sent)
        except StopIteration as end:
            return end.value
        finally:
            sys.settrace(earlier)
        sent = yield waits_for


async def lines_of(work):
    """Return the lines that each call of *work* has run, by operation."""
    perform, counts = Router.perform, defaultdict(list)

    async def counted(router, operation, *arguments, **options):
        lines = 0

        def trace(frame, event, argument):
            nonlocal lines
            # The libraries' lines depend on what else the node is doing.
            if not frame.f_code.co_filename.startswith(novacron.__path__[0]):
                return None
            lines += event == "line"
            return trace

        response = await _traced(perform(router, operation, *arguments, **options), trace)
        counts[operation.name].append(lines)
        return response

    with patch.object(Router, "perform", counted):
        await in_thread(work)
    return counts


async def lines_of_unchanged(cluster, file):
    def apply():
        assert cluster.apply(file, "--dry-run").endswith("nothing to change\n")

    return await lines_of(apply)


def assert_linear(few, many):
    """An operation is called a fixed number of times, or once a VM and at a fixed cost."""
    assert few.keys() == many.keys() >= {"vm.read", "vm.firewall.read", "vm.cloud_init"}
    for name in many:
        if len(many[name]) != len(few[name]):
            assert (len(few[name]), len(many[name])) == (FEW, MANY), name
            # The least, as work in the background only adds. A loop adds a line for each VM.
            assert min(many[name]) - min(few[name]) < MANY - FEW, name


async def test_reading_a_vm_and_its_firewall_visits_no_other_vm(tmp_path):
    vm = VM | {"nics": ["back"], "firewall": {"rules": RULES}}
    counts = []
    async with real_cluster(tmp_path) as cluster:
        for count in FEW, MANY:
            vms = {f"vm-{number}": vm for number in range(count)}
            file = {"networks": {"back": {"subnets": ["10.20.0.0/24"]}}, "vms": vms}
            await in_thread(cluster.apply, file)
            counts.append(await lines_of_unchanged(cluster, file))
    assert_linear(*counts)


async def test_a_rule_that_names_a_deleted_vm_visits_no_other_vm(tmp_path):
    networks = {"back": {"subnets": ["10.20.0.0/24"]}}
    attached = VM | {"nics": ["back"]}
    web = attached | {"firewall": {"rules": ["allow tcp:22 from db"]}}
    counts = []
    async with real_cluster(tmp_path) as cluster:
        await in_thread(cluster.apply, {"networks": networks, "vms": {"db": attached, "web": web}})
        await in_thread(cluster.ask, "vms/db", "DELETE")
        await in_thread(cluster.wait_until_released)

        def read():
            for _ in range(3):
                assert cluster.ask("vms/web/firewall")["rules"][0]["peer"] == "db (gone)"

        for count in 1, 1 + FEW:
            await in_thread(cluster.apply, {"vms": {f"vm-{n}": VM for n in range(count)}})
            counts.append(min((await lines_of(read))["vm.firewall.read"]))
    assert counts[1] - counts[0] < FEW


async def test_forwarding_a_read_visits_no_other_vm(tmp_path):
    counts = []
    async with paired(tmp_path) as pair:
        catalog = (await pair.a.real[StateComponent].collections()).view(VMS)
        with contextlib.closing(RealCluster(pair.a, tmp_path)) as cluster:
            for count in FEW, MANY:
                file = {"vms": {f"vm-{number}": VM | {"node": "b"} for number in range(count)}}
                await in_thread(cluster.apply, file)
                await until(lambda count=count: len(catalog) == count)
                counts.append(await lines_of_unchanged(cluster, file))
    assert_linear(*counts)
