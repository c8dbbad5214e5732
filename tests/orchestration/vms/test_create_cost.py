"""A create does no more work in a full cluster than in an empty one: counted in lines of code that run."""

import sys
from collections import Counter
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
import trio

from novacron.orchestration.fence import guards, publisher, wiring
from novacron.orchestration.nodes import neighbours, reports
from novacron.orchestration.nodes.name_records import VM_NAMES
from novacron.orchestration.nodes.vm_catalog.records import VMS
from tests.cluster.state.nodes import state_nodes
from tests.orchestration.nodes.vm_catalog.test_names import put
from tests.orchestration.qemu_host import Host, until
from tests.orchestration.scheduler.test_scheduler import made
from tests.orchestration.twins import Switchboard

VMS_PER_NODE = 80
COUNTED = tuple(
    f"novacron/{part}/"
    for part in ("orchestration", "placement", "cluster/collections", "cluster/state/gossip")
)
WORK_BY_THE_CLOCK = {
    "update the metrics of VMs",
    "update references to renamed VMs",
    "index images",
    "retry postponed merges",
    "delete leftover temporary snapshots",
    "purge expired trash entries",
    "watch the storage and links of VMs",
    "run backup schedules",
    "verify backups by schedule",
}
"""Each of these looks at every VM, once after the start or at intervals."""


def state_of(node):
    async def started():
        return node.service

    async def store():
        return node.service.store

    return SimpleNamespace(
        service=started,
        wait_started=started,
        started_service=node.service,
        store=store,
        is_standalone=False,
    )


async def lines_of_a_create(here, other, name):
    """How often each line runs on both nodes until the other one has the VM's report and record."""
    counts = Counter()

    def count(frame, event, argument):
        counts[frame.f_code.co_filename, frame.f_lineno] += 1
        return count

    def enter(frame, event, argument):
        code = frame.f_code
        # Health checks run by the clock, once for each feature and each loop.
        if {"health_check", "health_problem"} & set(code.co_qualname.split(".")):
            return None
        return count if any(part in code.co_filename for part in COUNTED) else None

    def is_known():
        [one] = other.neighbours.cached()
        return (one.vms.get(id) or {}).get("state") == "stopped" and id in catalog

    catalog, tracer = other.vm_catalog.view(), sys.gettrace()
    sys.settrace(enter)
    try:
        id = (await made(here, name, start=False))["vm"]["id"]
        await trio.sleep(2 * reports.DEBOUNCE_SECONDS)
        while not is_known():
            await trio.sleep(1)
    finally:
        sys.settrace(tracer)
    return counts


@pytest.mark.slow
async def test_no_line_runs_once_for_each_vm(tmp_path, new_data_directory, monkeypatch):
    # What runs by the clock is no cost of a create.
    monkeypatch.setattr(publisher, "RECONCILE_SECONDS", 3600)
    monkeypatch.setattr(guards, "POLL_SECONDS", 3600)
    monkeypatch.setattr(reports, "POLL_INTERVAL_SECONDS", 3600)
    monkeypatch.setattr(wiring, "why_no_failover", lambda _: "")
    board = Switchboard()
    async with state_nodes(tmp_path, 2, voters=1) as nodes, AsyncExitStack() as stack:
        both = []
        for node in nodes:
            await node.service.in_cluster.wait()
            host = Host(new_data_directory().root)
            host.peers, host.state = board.node(node.id), state_of(node)
            host.without_work |= WORK_BY_THE_CLOCK
            both.append(await stack.enter_async_context(host.running()))
        here, other = both
        await other.admission.cordon.set("")
        await until(lambda: here.fence.engine and here.fence.engine.has_lease(), "a lease")
        await made(here, "first", start=False)
        empty = await lines_of_a_create(here, other, "in-empty")

        for number in range(2 * VMS_PER_NODE):
            await put(both[number % 2], f"vm-{number}")
        views = [node.service.collections.view(one) for node in nodes for one in (VMS, VM_NAMES)]
        await until(lambda: all(len(view) == 2 * VMS_PER_NODE + 2 for view in views), "all records")
        await lines_of_a_create(here, other, "catches-up")
        # The least of two: on a busy machine the heartbeats of one create may add up to as much.
        full = await lines_of_a_create(here, other, "in-full")
        full &= await lines_of_a_create(here, other, "in-full-2")
    assert len(here.inventory.vms) == VMS_PER_NODE + 5
    assert any(file == neighbours.__file__ for file, _ in full)
    assert {line: more for line, more in (full - empty).items() if more >= VMS_PER_NODE * 0.8} == {}
