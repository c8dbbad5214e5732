"""The components of the VM layer on a whole node: what READY promises, and how each one fails."""

from __future__ import annotations

import sqlite3
from contextlib import closing, suppress
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
import trio

from novacron.api.component import FORWARDED_CALLS, TOKEN_CALLS
from novacron.boot.report import BootReport
from novacron.component import ComponentState, Criticality, HealthDepth, HealthState, NodeState
from novacron.monitoring.alerts.notifiers import READ_ACTIVE
from novacron.monitoring.alerts.trials import TRY_RECEIVER
from novacron.node.composition import component_classes
from novacron.orchestration import component, feature
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.peers import NodePeers, PeerStartingError
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm, OfVm, StopVm
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.storage.requests import TakeSnapshot
from novacron.orchestration.storage.snapshots import RemoveFile
from novacron.orchestration.vms.metrics.wiring import MetricServices
from novacron.pacing.retry import RetryPolicy
from novacron.security.access.policy import RULES
from novacron.tasks.queue import TaskContext
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.pools import Pools
from tests.orchestration.qemu_host import FEATURES, MIB, submit, until
from tests.real_node import BootFailedError, replacing, running_node
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

SETTINGS = {
    "vm.reserved_disk_bytes": 0,
    "vm.memory_overcommit": 10.0,
    "boot.retry.delay": 0.05,
    "boot.retry.max_delay": 0.2,
}
LAYER = [one for one in component_classes() if one.__module__.startswith("novacron.orchestration.")]
CRITICAL = [one for one in LAYER if one.criticality is Criticality.CRITICAL]
DEGRADABLE = [one for one in LAYER if one not in CRITICAL]
BY_NAME = {one.name: one for one in LAYER}
each = {"argnames": "kind", "ids": lambda kind: kind.name}


class Fault:
    """Makes the start of the components *names* fail until it is cleared."""

    def __init__(self, *names):
        self.active = True
        self.components = replacing(*(self._failing(BY_NAME[name]) for name in names))

    def _failing(self, kind):
        fault = self

        class Failing(kind):
            async def initialize(self, nursery):
                if fault.active:
                    raise VmUnavailableError("injected fault")
                await super().initialize(nursery)

        return Failing


def state_of(node, name):
    return node.view.component(name).state


async def until_whole(node):
    await until(lambda: node.view.state is NodeState.READY, "the end of the degradation")


async def finish(node, task):
    done = await node[Orchestration].host.tasks.wait_ended(task.id)
    assert done.state == "done", done.error


async def submit_on(node, request):
    provisioner = (await node["vms"].use()).provisioner
    parts = SimpleNamespace(node=node, context=node[Orchestration].context, provisioner=provisioner)
    return await submit(parts, request)


async def create(node, name, *, start=False):
    request = CreateVm(name=name, memory_bytes=64 * MIB, disk_bytes=MIB, start=start)
    await finish(node, await submit_on(node, request))
    return vm_named(node[Orchestration].host.inventory, name).id


@pytest.fixture
def root(host):
    """A data directory whose VMs are killed after the test."""
    return host.root


@pytest.fixture
def only_on_first_use(monkeypatch):
    monkeypatch.setattr(feature, "LOAD_DELAY_SECONDS", 3600)


@pytest.fixture
def peer_handlers(monkeypatch):
    """The handlers that the node registers for other nodes' calls, by method."""
    found, register = {}, NodePeers.register_handler

    def record(self, method, handler):
        found[method] = handler
        register(self, method, handler)

    monkeypatch.setattr(NodePeers, "register_handler", record)
    return found


@pytest.fixture(autouse=True)
def _patient_with_a_busy_machine(monkeypatch):
    monkeypatch.setattr(component, "LOAD_WAIT_SECONDS", 3600)


def test_records_tasks_running_vms_and_the_fence_are_critical():
    assert {one.name for one in CRITICAL} == {"peers", "orchestration", "vms", "fence"}
    assert {one.criticality for one in DEGRADABLE} == {Criticality.DEGRADED}


@pytest.mark.parametrize(argvalues=CRITICAL, **each)
async def test_a_critical_component_that_cannot_start_halts_the_boot(kind, root):
    with pytest.raises(BootFailedError) as caught:
        async with running_node(root, SETTINGS, components=Fault(kind.name).components):
            pass
    failure = caught.value.node.view.failure
    assert (failure["component"], failure["phase"]) == (kind.name, "services")
    assert caught.value.node.exit_code == 1


@pytest.mark.parametrize(argvalues=DEGRADABLE, **each)
async def test_another_degrades_the_node_and_is_restored_without_a_restart(kind, root):
    fault = Fault(kind.name)
    async with running_node(root, SETTINGS, components=fault.components) as node:
        assert node.view.state is NodeState.DEGRADED
        assert kind.name in [one["name"] for one in node.view.degraded()]
        assert all(state_of(node, one.name) is ComponentState.READY for one in CRITICAL)
        assert (await node["vms"].use()).vms.list() == []
        with pytest.raises(VmUnavailableError, match=f"component {kind.name} is not running"):
            await node[kind.name].use()
        fault.active = False
        await until_whole(node)
        await until(lambda: node.view.component(kind.name).restorations == 1)
        for one in FEATURES:
            await node[one.name].use()


async def test_a_failure_on_first_use_degrades_the_component(root, monkeypatch, only_on_first_use):
    async with running_node(root, SETTINGS) as node:
        with monkeypatch.context() as patch:
            patch.setattr(BY_NAME["backups"], "build", lambda self: 1 / 0)
            with pytest.raises(VmUnavailableError):
                await node["backups"].use()
            await until(lambda: node.view.state is NodeState.DEGRADED)
            assert (await node.view.health())["backups"].state is HealthState.UNHEALTHY
            assert BootReport(node.view.report()).load_times()["backups"] is None
        await until_whole(node)
        assert (await (await node["backups"].use()).targets.list())["targets"] == []


async def test_a_loop_that_keeps_crashing_degrades_its_component_until_it_recovers(
    root, monkeypatch
):
    async def until_health(state):
        while (await node["vm_metrics"].health_check(HealthDepth.SHALLOW)).state is not state:
            await trio.sleep(0.05)

    async def reconcile(key):
        if broken:
            raise KeyError("a bug")

    broken, controller = True, Controller("count", reconcile, retry=RetryPolicy(delay=0.05))
    monkeypatch.setattr(MetricServices, "background_work", lambda self: [controller])
    async with running_node(root, SETTINGS) as node:
        with trio.fail_after(DEADLINE):
            await until_health(HealthState.DEGRADED)
            broken = False
            await until_health(HealthState.HEALTHY)


async def test_vms_are_adopted_and_managed_while_every_degradable_component_is_down(root):
    async with running_node(root, SETTINGS) as node:
        web = await create(node, "web", start=True)
        [guest] = node[Orchestration].host.power.all_guests()
    fault = Fault(*(one.name for one in DEGRADABLE))
    async with running_node(root, SETTINGS, components=fault.components) as node:
        [adopted] = node[Orchestration].host.power.all_guests()
        assert adopted.process.pid == guest.process.pid
        vms = await node["vms"].use()
        await finish(node, await vms.commands.stop(StopVm(vm=web, force=True), "test"))
        assert (await vms.vms.edit(EditVm(vm=web, cpus=2)))["cpus"] == 2
        await finish(node, await vms.commands.start(OfVm(vm=web), "test"))
        assert vms.vms.list()[0]["state"] == "running"
        await finish(node, await vms.vms.delete(DeleteVm(vm=web, force=True), "test"))


async def test_the_rollback_of_a_broken_feature_waits_for_it(root, monkeypatch):
    """Its undo steps must not be taken for those of another release, which are dropped."""

    async def hang_after_its_step(context, step, *changes):
        await record_undo(context, step, *changes)
        if isinstance(step, RemoveFile):
            reached.set()
            await trio.sleep_forever()

    reached, record_undo = trio.Event(), TaskContext.record_undo
    async with running_node(root, SETTINGS) as node:
        web = await create(node, "web", start=True)
        monkeypatch.setattr(TaskContext, "record_undo", hang_after_its_step)
        snapshots = (await node["storage"].use()).snapshots
        task = await snapshots.create(TakeSnapshot(vm=web, name="first"), "test")
        await reached.wait()
    monkeypatch.setattr("novacron.tasks.queue.ROLLBACK_RETRY_SECONDS", 0.05)
    fault = Fault("storage")
    async with running_node(root, SETTINGS, components=fault.components) as node:
        tasks = node[Orchestration].host.tasks
        assert "storage" in (await tasks.wait_ended(task.id)).rollback_error
        fault.active = False
        await until(lambda: not tasks.unfinished(), "the rollback")
        assert (await (await node["storage"].use()).pools.check("local"))["findings"] == []


async def test_a_waiting_task_of_a_broken_feature_runs_once_that_is_restored(root):
    async with running_node(root, SETTINGS) as node:
        web = await create(node, "web")
        node[Orchestration].host.tasks.close()
        snapshots = (await node["storage"].use()).snapshots
        task = await snapshots.create(TakeSnapshot(vm=web, name="first"), "test")
    fault = Fault("storage")
    async with running_node(root, SETTINGS, components=fault.components) as node:
        await node["vms"].use()
        await node[Orchestration].host.tasks.wait_started()
        waiting = node[Orchestration].host.tasks.view(task.id)
        assert (waiting["state"], "storage" in waiting["progress"]["text"]) == ("waiting", True)
        stop = await (await node["vms"].use()).commands.stop(StopVm(vm=web), "test")
        await finish(node, stop)
        # A stop does not pass a start that waits, or the VM would end up running.
        commands = (await node["vms"].use()).commands
        start = await commands.start(OfVm(vm=web), "test")
        stop = await commands.stop(StopVm(vm=web, timeout=0.1), "test")
        fault.active = False
        ended = [
            await node[Orchestration].host.tasks.wait_ended(one.id) for one in (task, start, stop)
        ]
        assert ended[0].state == "done"
        assert ended == sorted(ended, key=lambda one: one.started_at)


async def test_records_of_a_later_release_halt_the_boot(root):
    async with running_node(root, SETTINGS) as node:
        await create(node, "web")
    with closing(sqlite3.connect(root / "vm" / "state.db")) as database:
        database.execute("PRAGMA user_version = 9999")
    with pytest.raises(BootFailedError) as caught:
        async with running_node(root, SETTINGS):
            pass
    assert caught.value.node.view.failure["component"] == "orchestration"


@pytest.mark.parametrize("fault", ["error", "timeout"])
async def test_a_pool_that_does_not_close_leaves_nothing_else_open(fault):
    closed, stop = [], trio.CancelScope()

    async def fail():
        if fault == "error":
            raise VmUnavailableError("injected fault")
        stop.cancel()
        await trio.sleep_forever()

    orchestration = Orchestration(*[MagicMock()] * 6)
    orchestration.host, orchestration._has_host = MagicMock(), True
    orchestration.host.records.close = AsyncMock(side_effect=lambda: closed.append("records"))
    orchestration.features = {
        "broken": SimpleNamespace(close_pools=fail),
        "next": SimpleNamespace(close_pools=AsyncMock(side_effect=lambda: closed.append("next"))),
    }
    with stop, suppress(VmUnavailableError):
        await orchestration.shutdown()
    assert (closed, stop.cancelled_caught) == (["next", "records"], fault == "timeout")


async def test_a_boot_that_fails_later_starts_no_vm(root, host):
    async with running_node(root, SETTINGS) as node:
        await create(node, "web", start=True)
    host.end()
    [signal] = [one for one in component_classes() if one.name == "ready_signal"]

    class Failing(signal):
        async def initialize(self, nursery):
            await trio.sleep(0.5)  # Time for an automatic start that does not wait.
            raise VmUnavailableError("injected fault")

    with pytest.raises(BootFailedError) as caught:
        async with running_node(root, SETTINGS, components=replacing(Failing)):
            pass
    found = caught.value.node[Orchestration].host
    assert not found.inventory.vms.keys() & (await found.hypervisor.find_all()).keys()


async def test_ready_does_not_wait_for_a_hung_pool(root, tmp_path_factory, monkeypatch):
    async def hang_on_slow(self, pool):
        if pool.name == "slow":
            await trio.sleep_forever()
        await check(self, pool)

    async with running_node(root, SETTINGS) as node:
        await create(node, "web")
    check = Pools.check_unless_new
    monkeypatch.setattr(Pools, "check_unless_new", hang_on_slow)
    pools = {"vm.pools": {"slow": str(tmp_path_factory.mktemp("slow"))}}
    async with running_node(root, SETTINGS | pools) as node:
        assert [vm["name"] for vm in (await node["vms"].use()).vms.list()] == ["web"]
        await create(node, "db")


async def test_the_released_criticality_key_covers_the_whole_layer(root):
    settings = SETTINGS | {"boot.criticality": {"orchestration": "degraded"}}
    fault = Fault("orchestration")
    async with running_node(root, settings, components=fault.components) as node:
        assert state_of(node, "vms") is ComponentState.SKIPPED
        fault.active = False
        await until_whole(node)
        await create(node, "web")


async def test_a_crash_of_the_host_restarts_every_feature_and_keeps_the_vms(root):
    async def crash():
        raise VmUnavailableError("injected fault")

    async with running_node(root, SETTINGS) as node:
        web = await create(node, "web", start=True)
        orchestration = node[Orchestration]
        before, backups = orchestration.host, await node["backups"].use()
        orchestration.nursery.start_soon(crash)
        await until(lambda: orchestration.host is not before, "the restart")
        await until(lambda: all(node[one.name].available for one in LAYER), "all components")
        assert await node["backups"].use() is not backups
        now, then = orchestration.host.power.all_guests(), before.power.all_guests()
        assert {guest.id for guest in now} == {guest.id for guest in then}
        snapshots = (await node["storage"].use()).snapshots
        await finish(node, await snapshots.create(TakeSnapshot(vm=web, name="first"), "test"))


async def test_a_component_that_is_down_during_that_restart_comes_back_with_its_dependents(root):
    async def crash():
        raise VmUnavailableError("injected fault")

    for down_at_boot in (True, False):
        fault = Fault("nodes")
        fault.active = down_at_boot
        async with running_node(root, SETTINGS, components=fault.components) as node:
            before, fault.active = node[Orchestration].host, True
            node[Orchestration].nursery.start_soon(crash)
            await until(lambda n=node, b=before: n[Orchestration].host is not b, "the restart")
            await node[Orchestration].wait_open()
            await until(lambda n=node: state_of(n, "backups") is ComponentState.SKIPPED)
            fault.active = False
            await until(
                lambda n=node: all(n[one.name].available for one in LAYER), "all components"
            )


async def test_a_feature_that_hangs_while_it_loads_does_not_hold_up_ready(root, monkeypatch):
    async def hang(self):
        await go_on.wait()

    go_on = trio.Event()
    monkeypatch.setattr(component, "LOAD_WAIT_SECONDS", 0.01)
    monkeypatch.setattr(BY_NAME["backups"], "loads", feature.Loads.BEFORE_READY)
    monkeypatch.setattr("novacron.orchestration.backups.wiring.BackupServices.open", hang)
    async with running_node(root, SETTINGS) as node:
        health = await node["backups"].health_check(HealthDepth.SHALLOW)
        assert health.state is HealthState.UNKNOWN
        go_on.set()
        await node["backups"].use()


async def test_a_task_that_fails_while_the_node_stops_does_not_hang_the_stop(root, monkeypatch):
    async def fail_once_closed(self, *arguments, **options):
        reached.set()
        with trio.CancelScope(shield=True):
            await until(lambda: not node[Orchestration].is_open)
        raise VmUnavailableError("injected fault")

    reached = trio.Event()
    async with running_node(root, SETTINGS) as node:
        monkeypatch.setattr(Inventory, "modify", fail_once_closed)
        request = CreateVm(name="web", memory_bytes=64 * MIB, disk_bytes=MIB, start=False)
        await submit_on(node, request)
        await reached.wait()
        assert await node.stop() == 0


async def test_only_features_that_running_vms_need_load_before_ready(root, only_on_first_use):
    def loaded():
        return {one.name for one in FEATURES if node[one.name].loaded is not None}

    async with running_node(root, SETTINGS) as node:
        assert loaded() == {"vms", "vm_metrics"}
        web = await create(node, "web")
        snapshots = (await node["storage"].use()).snapshots
        await finish(node, await snapshots.create(TakeSnapshot(vm=web, name="first"), "test"))
    async with running_node(root, SETTINGS) as node:
        assert loaded() == {"vms", "vm_metrics"}
    node.directory.state.mkdir(exist_ok=True)  # as on a member of a cluster
    async with running_node(root, SETTINGS) as node:
        needed, required = (
            {"fence", "nodes", "guest_networks", "failover"},
            {"storage", "images", "replication"},
        )
        assert loaded() == {"vms", "vm_metrics"} | needed | required


async def test_a_hook_tells_a_feature_that_is_not_needed_yet_from_one_that_is_down(
    root, only_on_first_use
):
    async with running_node(root, SETTINGS, components=Fault("backups").components) as node:
        hooks = node[Orchestration].hooks
        assert (hooks.route_to_site.loaded, hooks.route_to_site.is_down) == (None, False)
        assert await hooks.route_to_site.use() == hooks.route_to_site.loaded
        assert (hooks.live_restores.loaded, hooks.live_restores.is_down) == (None, True)
        with pytest.raises(VmUnavailableError, match="backups"):
            await hooks.live_restores.use()
        assert hooks.schedule_names() == []
        named = {name: hook for name, hook in vars(hooks).items() if name != "promises"}
        for name, hook in (named | hooks.promises).items():
            assert hook.is_down == (name in ("live_restores", "backups"))
            assert hook.is_down or await hook.use() is not None


async def test_the_others_load_after_ready_without_a_request(root):
    async with running_node(root, SETTINGS) as node:
        await until(lambda: all(node[one.name].loaded for one in FEATURES), "loading")
        report = BootReport.from_json(node.view.report())
        times = report.load_times()
        assert times.keys() == {one.name for one in FEATURES}
        assert times["vms"] < report.seconds < times["backups"] <= report.all_loaded


async def test_a_feature_is_healthy_only_once_it_has_loaded(root, only_on_first_use):
    async def states():
        return {(await node.view.health(depth))["backups"].state for depth in HealthDepth}

    rarely = {f"boot.health.{key}": 3600 for key in ("interval", "deep_interval", "cache")}
    async with running_node(root, SETTINGS | rarely) as node:
        assert await states() == {HealthState.UNKNOWN}
        assert node.view.state is NodeState.READY
        await node["backups"].use()
        await until(lambda: node.view.component("backups").health.state is HealthState.HEALTHY)
        assert await states() == {HealthState.HEALTHY}


async def test_every_peer_call_is_answered_at_ready(root, peer_handlers, only_on_first_use):
    declared = {method for one in FEATURES for method in one.peer_calls}
    async with running_node(root, SETTINGS) as node:
        assert peer_handlers.keys() == declared | {
            *FORWARDED_CALLS,
            *TOKEN_CALLS,
            READ_ACTIVE.method,
            TRY_RECEIVER.method,
        }
        assert peer_handlers.keys() <= RULES.keys()
        assert node["nodes"].loaded is None
        assert (await peer_handlers["vm.spec_version"]("peer", {}))["version"] > 1
        for one in FEATURES:
            await node[one.name].use()
            assert all(node[one.name].context.peers._handlers.values()), one.name


async def test_a_peer_hears_starting_until_ready(root, peer_handlers):
    [signal] = [one for one in component_classes() if one.name == "ready_signal"]
    refused = []

    class Asking(signal):
        async def initialize(self, nursery):
            for method, handler in peer_handlers.items():
                with pytest.raises(PeerStartingError):
                    await handler("peer", {})
                refused.append(method)
            await super().initialize(nursery)

    async with running_node(root, SETTINGS, components=replacing(Asking)):
        assert refused == list(peer_handlers)
        assert "replica.begin" in refused
