"""A host that shuts down hands over the machines that are marked for it."""

from __future__ import annotations

from novacron.orchestration.requests import DrainNode
from tests.orchestration.hosts import create, ended, until


async def shut_down(parts):
    task = await parts.drains.drain(DrainNode(for_shutdown=True), "test")
    return (await ended(parts, task))["moved"]


async def test_marked_machines_leave_and_come_back_unless_an_operator_has_cordoned(hosts):
    async with hosts[1].running() as b:
        async with hosts[0].running() as a:
            await create(a, "plain")
            await create(a, "stopped", on_host_shutdown="migrate", start=False)
            assert await shut_down(a) == []
            await create(a, "web", on_host_shutdown="migrate")
        async with hosts[0].running() as a:
            assert not b.inventory.machines
            await a.power.guests[a.inventory.machine("web").id].reached(60)
            assert await shut_down(a) == ["web"]
            assert a.admission.view([])["cordoned"]
        async with hosts[0].running() as a:
            await until(lambda: not b.inventory.machines, "its way back")
            await a.admission.cordon("new disks")
            assert await shut_down(a) == ["web"]
        async with hosts[0].running() as a:
            await a.drains.after_start()
            assert a.admission.view([])["reason"] == "new disks"
