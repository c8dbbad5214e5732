"""A host that shuts down hands over the machines that are marked for it."""

from __future__ import annotations

import pytest
import trio

from novacron.orchestration.availability.drains import drainer
from novacron.orchestration.availability.drains.requests import DrainNode
from tests.orchestration.qemu_host import create, ended, failure, until
from tests.vm_names import vm_named


async def shut_down(parts):
    task = await parts.drains.drain(DrainNode(for_shutdown=True), "test")
    return (await ended(parts, task))["moved"]


@pytest.mark.slow
async def test_marked_machines_leave_and_come_back_unless_an_operator_has_cordoned(hosts):
    async with hosts[1].running() as b:
        async with hosts[0].running() as a:
            await create(a, "plain")
            await create(a, "stopped", on_host_shutdown="migrate", start=False)
            assert await shut_down(a) == []
            await create(a, "web", on_host_shutdown="migrate")
        async with hosts[0].running() as a:
            assert not b.inventory.vms
            await a.power.state(vm_named(a.inventory, "web").id).guest.wait_connected(60)
            assert await shut_down(a) == ["web"]
            assert a.admission.view([])["cordoned"]
        async with hosts[0].running() as a:
            await until(lambda: not b.inventory.vms, "its way back")
            await a.admission.cordon.set("new disks")
            assert await shut_down(a) == ["web"]
        async with hosts[0].running() as a:
            await a.drains.after_start()
            assert a.admission.view([])["reason"] == "new disks"


def retries(parts, task):
    return parts.tasks.view(task.id)["progress"]["text"] == "waiting to retry"


async def test_the_drain_retries_until_a_silent_node_answers(hosts):
    board = hosts[0].peers.board
    async with hosts[1].running() as b, hosts[0].running() as a:
        await create(a, "web", on_host_shutdown="migrate")
        board.broken = True
        task = await a.drains.drain(DrainNode(for_shutdown=True), "test")
        await until(lambda: retries(a, task), "a failed attempt")
        board.mend()
        assert (await ended(a, task))["moved"] == ["web"]
        assert [vm.name for vm in b.power.running()] == ["web"]


async def test_the_drain_gives_up_on_a_refusal_at_once_and_on_silence_in_the_end(hosts):
    async with hosts[1].running() as b:
        await b.admission.cordon.set("new disks")
        hosts[0].orchestration["drain_retry_timeout"] = 3600
        async with hosts[0].running() as a:
            await create(a, "web", on_host_shutdown="migrate")
            task = await a.drains.drain(DrainNode(for_shutdown=True), "test")
            assert "web: " in (await failure(a, task))["why"]
        hosts[0].orchestration["drain_retry_timeout"] = 0.5
        hosts[0].peers.board.broken = True
        async with hosts[0].running() as a:
            task = await a.drains.drain(DrainNode(for_shutdown=True), "test")
            assert "web: " in (await failure(a, task))["why"]
            assert [vm.name for vm in a.power.running()] == ["web"]


async def test_the_drain_does_not_wait_for_a_host_that_has_shut_down(hosts):
    hosts[0].orchestration["drain_retry_timeout"] = 3600
    async with hosts[1].running() as b, hosts[0].running() as a:
        await create(a, "web", on_host_shutdown="migrate")
        assert await shut_down(b) == []
        for is_off in (False, True):
            hosts[0].peers.board.broken = is_off
            task = await a.drains.drain(DrainNode(for_shutdown=True), "test")
            assert "web: b: " in (await failure(a, task))["why"]
        assert [vm.name for vm in a.power.running()] == ["web"]


async def test_a_migration_ends_when_its_destination_begins_to_shut_down(hosts):
    async with hosts[1].running() as b, hosts[0].running() as a:
        await create(a, "web", on_host_shutdown="migrate")

        async def shut_down_instead(node, request):
            await b.departures.announce()
            await trio.sleep_forever()

        hosts[1].peers.methods["vm.prepare"] = shut_down_instead
        task = await a.drains.drain(DrainNode(for_shutdown=True), "test")
        assert "web: b: " in (await failure(a, task))["why"]
        assert ([vm.name for vm in a.power.running()], b.inventory.vms) == (["web"], {})


async def test_a_host_that_is_back_from_its_shutdown_counts_again(hosts):
    async with hosts[0].running() as a:
        async with hosts[1].running() as b:
            await shut_down(b)
            assert a.departures.departed == {"b"}
        async with hosts[1].running():
            a.departures.controller.enqueue("b")
            await until(lambda: not a.departures.departed, "its return")


async def test_vms_come_back_from_a_host_that_returns_late(hosts, monkeypatch):
    monkeypatch.setattr(drainer, "PEER_WAIT_SECONDS", 0)
    monkeypatch.setattr(drainer, "RETURN_PAUSES_SECONDS", (0.1,) * 1000)
    async with hosts[1].running() as b:
        async with hosts[0].running() as a:
            await create(a, "web", on_host_shutdown="migrate")
            assert await shut_down(a) == ["web"]
        hosts[0].peers.board.broken = True
        async with hosts[0].running() as a:
            await until(
                lambda: any((task["result"] or {}).get("stayed") for task in a.tasks.list()),
                "a failed attempt",
            )
            hosts[0].peers.board.mend()
            await until(lambda: not b.inventory.vms, "its way back")
