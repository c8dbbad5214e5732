"""A migration is invisible in a VM's record: everything is compared, except what is listed here."""

import os
import re
import signal
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from novacron import observe
from novacron.orchestration.frame.requests import OfVm, ReadLog, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import TakeSnapshot
from novacron.orchestration.vms.metrics.history import UsageSampleHistory
from novacron.vm.qemu.guest_agent import GuestAgent
from novacron.vm.spec import Taken
from tests.orchestration.migration.test_migrations import move, nothing_is_left, runs
from tests.orchestration.qemu_host import create, ended, failure, state, until
from tests.orchestration.replicas import write
from tests.vm_names import id_of, vm_named

MAY_DIFFER = (
    # Where it is.
    r"(show|list)\.(node|pid|console_log|sockets\..*)",
    r"stored\.(move|generation)\b.*",
    # Copies have other names, and are packed differently.
    r"stored\.disks\.\d+\.file",
    r"show\.disks\.\d+\.used_bytes",
    # The fail-over is shown as before, but no longer decides about locks.
    r"stored\.(taken|earlier_takeover)\b.*",
    # Its alert belongs to the node that took the VM over.
    r"metrics\.novacron_vm_takeover_(timestamp_seconds|peer)",
    # Measured anew in another process.
    r"metrics\.novacron_vm_memory_bytes",
)
MAY_GROW = (r"(show|list)\.uptime_seconds", r"metrics\.novacron_vm_cpu_seconds_total")
COMPUTED_FROM_THE_CLOCK = (r"(show|list)\.started_at",)


@pytest.fixture(autouse=True)
def agent(monkeypatch):
    """The guests here are only firmware. A real one keeps these totals through a migration, too."""
    nic = SimpleNamespace(received=300, sent=400, addresses=())
    monkeypatch.setattr(GuestAgent, "interfaces", AsyncMock(return_value=[nic]))


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    for deadline in (
        "migration.history.HISTORY_SECONDS",
        "migration.history.CONSOLE_SECONDS",
        "vms.metrics.usage.HEARTBEAT_TIMEOUT_SECONDS",
    ):
        monkeypatch.setattr(f"novacron.orchestration.{deadline}", 120.0)


def flattened(value, path):
    if not isinstance(value, dict | list | tuple) or not value:
        return {path: value}
    items = value.items() if isinstance(value, dict) else enumerate(value)
    return {
        key: leaf for name, one in items for key, leaf in flattened(one, f"{path}.{name}").items()
    }


async def metrics(parts):
    """Those of the VM, as this node would show them: the nodes of a test share one process."""
    families = [one for one in observe.collect() if one.label_names == ("vm",)]
    for family in families:
        family.values.clear()
    await parts.usage.sample_vms()
    parts.faults._update_vm_gauges()
    return {one.name: value for one in families for value in one.values.values()}


async def record(parts):
    await parts.hypervisor.capabilities()  # A node does this when it starts.
    sections = {
        "metrics": await metrics(parts),
        "show": await parts.vms.view(id_of(parts, "db")),
        "list": state(parts, "db"),
        "log": await parts.access.log(ReadLog(vm="db")),
        "stored": vm_named(parts.inventory, "db").model_dump(),
    }
    return {
        key: leaf for name, one in sections.items() for key, leaf in flattened(one, name).items()
    }


def differences(before, after):
    def is_among(patterns, key):
        return any(re.fullmatch(pattern, key) for pattern in patterns)

    def fits(key, old, new):
        if isinstance(old, float) and isinstance(new, float):
            if is_among(MAY_GROW, key):
                return new >= old
            if is_among(COMPUTED_FROM_THE_CLOCK, key):
                return abs(new - old) < 0.5
        return old == new or is_among(MAY_DIFFER, key)

    pairs = {key: (before.get(key, "absent"), after.get(key, "absent")) for key in before | after}
    return {key: pair for key, pair in pairs.items() if not fits(key, *pair)}


async def show_on_console(parts, text):
    """As its guest would, through the serial port."""
    [guest] = parts.power.all_guests()
    for byte in text.encode():
        await guest.execute("human-monitor-command", {"command-line": f"o /b 0x3f8 {byte}"})


async def write_counted(parts, size):
    """QEMU's statistics leave out the plain ``write``."""
    await write(parts, f"aio_write -q 0 {size}")
    await write(parts, "aio_flush")


async def console(parts):
    return (await parts.access.log(ReadLog(vm="db")))["text"]


async def migrate(parts, to):
    await ended(parts, await parts.migration.migrate(MigrateVm(vm="db", to=to), "test"))


async def with_a_past(parts, **more):
    """A VM that was taken over, has crashed, has a snapshot, has written, printed and been sampled."""
    vm = await create(parts, "db", restart="on-failure", **more)
    await parts.inventory.update(vm.id, taken=Taken(node="c", node_name="c", at=1.0, locks=True))
    first = parts.power.state(vm.id).guest
    os.kill(first.process.pid, signal.SIGKILL)
    await until(lambda: parts.power.state(vm.id).guest not in (None, first), "its restart")
    await until(lambda: state(parts, "db")["state"] == "running", "its restart")
    snapshot = TakeSnapshot(vm="db", name="one", memory=False)
    await ended(parts, await parts.snapshots.create(snapshot, "test"))
    await write_counted(parts, "64k")
    await show_on_console(parts, "login:")
    # Paused, its firmware reads no more.
    await parts.vms.pause(OfVm(vm="db"))
    store = parts.usage.store
    months_ago = UsageSampleHistory()
    months_ago.add_sample(vm.id, "sent_bps", 5, vm.created_at - 200 * 86400)
    await store.import_history(vm.id, months_ago.dump(), b"")
    store.add(vm.id, {"sent_bps": 7}, vm.created_at - 1800)
    return vm


async def old_samples(parts, vm):
    return [
        one["sent_bps"]
        for span, age_seconds in (("year", 2 * 86400), ("day", 1800))
        for one in (await parts.usage.store.view(span, vm.id))["samples"]
        if one["at"] <= vm.created_at - age_seconds
    ]


@pytest.mark.parametrize("pool", ["local", pytest.param("team", marks=pytest.mark.slow)])
async def test_the_whole_record_moves_there_and_back_and_outlasts_a_restart(hosts, tmp_path, pool):
    for host in hosts:
        host.vm |= {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running() as a:
        async with hosts[1].running() as b:
            vm = await with_a_past(a, pool=pool)
            before = await record(a)
            assert (before["show.restarts"], before["log.text"]) == (1, "login:")
            assert before["metrics.novacron_vm_disk_written_bytes_total"] == 65536
            assert "metrics.novacron_vm_crash_timestamp_seconds" in before
            tasks, position = a.tasks.list(), a.events.number - 1
            await migrate(a, "b")
            await until(lambda: not b.tasks.list("active"), "the end of its arrival")
            assert not differences(before, await record(b))
            assert a.tasks.list()[1:] == tasks
            events = [event.data for event in a.events.since(position, "vm", "db")]
            assert {"migrated_to": "b"} in events
            assert not {"stopping", "stopped"} & {data.get("state") for data in events}
        async with hosts[1].running() as b:
            await until(lambda: state(b, "db")["state"] == "paused", "its adoption")
            assert not differences(before, await record(b))
            await migrate(b, "a")
            assert not differences(before, await record(a))
            assert await old_samples(b, vm) == await old_samples(a, vm) == [5, 7]

            await ended(a, await a.commands.stop(StopVm(vm="db", force=True), "test"))
            stopped = await record(a)
            await migrate(a, "b")
            await until(lambda: not b.tasks.list("active"), "the end of its arrival")
            assert not differences(stopped, await record(b))
        async with hosts[1].running() as b:
            assert not differences(stopped, await record(b))


@pytest.mark.slow
@pytest.mark.parametrize("lost", [None, "vm.take"])
async def test_what_happens_around_the_switch_over_is_kept_once_and_in_order(hosts, lost):
    board = hosts[0].peers.board
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "db")
        await show_on_console(a, "1")
        started_at = state(a, "db")["started_at"]
        methods = hosts[1].peers.methods
        serve = dict(methods)
        # A failed assertion in a handler would only be logged.
        early_metrics, sent_in_downtime = {}, []

        async def history(node, body):
            response = await serve["vm.history"](node, body)
            if await runs(a):
                await write_counted(a, "4k")
                await show_on_console(a, "2")
                early_metrics.update(await metrics(b))
            return response

        async def take(node, body):
            response = await serve["vm.take"](node, body)
            assert state(b, "db")["started_at"] == pytest.approx(started_at, abs=0.5)
            await write_counted(b, "4k")
            await show_on_console(b, "3")
            return response

        async def twice(node, body):
            await serve["vm.console_log"](node, body)
            return await serve["vm.console_log"](node, body)

        def note_downtime(method=None, phase=None):
            if method in ("vm.history", "vm.console_log"):
                states = state(a, "db")["state"], state(b, "db")["state"]
                sent_in_downtime.append("running" not in states)

        methods |= {"vm.history": history, "vm.take": take, "vm.console_log": twice}
        board.passing = note_downtime
        task = await a.migration.migrate(MigrateVm(vm="db", to="b"), "test")
        if lost:
            board.cut = (lost, "answer")
            await failure(a, task)
            board.mend()
        await until(lambda: nothing_is_left(a), "the end of the migration")
        await show_on_console(b, "4")
        assert await console(b) == "1234"
        assert set(sent_in_downtime) == {False}
        assert not early_metrics
        assert (await metrics(b))["novacron_vm_disk_written_bytes_total"] == 8192


@pytest.mark.slow
@pytest.mark.parametrize("destination", ["older", "failing"])
async def test_a_history_that_cannot_be_carried_fails_no_migration(hosts, caplog, destination):
    async def fail(node, body):
        raise RuntimeError("a defect")

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        for method in ("vm.history", "vm.console_log"):
            del hosts[1].peers.methods[method]
            if destination == "failing":
                hosts[1].peers.register_handler(method, fail)
        await move(a, "b")
        assert await runs(b)
        assert nothing_is_left(a)
        assert "console log" in caplog.text
