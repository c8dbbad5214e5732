"""CPU shares and NUMA nodes on a made-up host. ``tests/lab/guest/numa_nodes.py`` has a real kernel."""

from types import SimpleNamespace

import pytest
import trio

from novacron.units import GIB
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu import numa
from novacron.vm.qemu.numa import NumaNode
from novacron.vm.qemu.processes import Process, Scheduling
from novacron.vm.qemu.scheduling import VmScheduling
from novacron.vm.spec import Vm

ALL, FIRST, SECOND = frozenset(range(8)), frozenset(range(4)), frozenset(range(4, 8))
LAUNCHER_PID = 1
QEMU = SimpleNamespace(path="qemu", text="10.0.0")


class RunningGuest:
    is_alive = True

    def __init__(self, vm, pid):
        self.id, self.name, self.process = vm.id, vm.name, Process(vm.id, pid, 0)
        self.cpus, self.memory_bytes, self.vm = vm.cpus, vm.memory_bytes, vm


class Host:
    """Both the launcher and the processes."""

    def __init__(self, launcher=Scheduling(ALL, frozenset({0, 1}), 100, True)):  # noqa: B008
        self.processes, self.service = self, None
        self.nodes = [
            NumaNode(id, cpus, 16 * GIB, 16 * GIB) for id, cpus in enumerate((FIRST, SECOND))
        ]
        self.kernel = {LAUNCHER_PID: launcher}
        self.guests, self.lines, self.cpu_seconds, self.memory = {}, {}, {}, {}
        self.is_old, self.probe_output, self.requests = False, "'end-of-probe' is not valid", 0
        self.restart_node()

    def restart_node(self):
        self.service = VmScheduling(self)
        for guest in self.guests.values():
            self.service.follow(guest, guest.vm)

    async def start(self, name, **settings):
        vm = Vm(name=name, **{"memory_bytes": GIB} | settings)
        async with self.service.choosing(vm, QEMU, (), disks_only=False) as choice:
            await trio.sleep(0.01)
            guest = self.guests[vm.id] = RunningGuest(vm, pid := len(self.kernel) + 1)
            self.kernel[pid] = self.kernel[LAUNCHER_PID]
            self.lines[pid] = (
                f"qemu\0-object\0memory-backend-ram,id=pc.ram{numa.backend_options(choice.node)}"
            )
            self.service.follow(guest, vm)
            await self.service.started(guest, choice)
        return guest

    def given(self, guest):
        found = self.kernel[guest.process.pid]
        return found.cpus, found.weight

    async def schedule(self, id, weight, cpus):
        self.requests += 1
        if self.is_old:
            raise VmUnavailableError("the VM launcher is from an earlier release")
        now = self.kernel[pid := self.guests[id].process.pid]
        allowed = frozenset(map(int, cpus.split(","))) if cpus else now.cpus
        self.kernel[pid] = now._replace(cpus=allowed, weight=weight or now.weight)

    async def pid(self):
        return LAUNCHER_PID

    async def run_and_capture(self, *argv):
        return self.probe_output

    def numa_nodes(self):
        return self.nodes

    def scheduling(self, pid):
        return self.kernel[pid]

    def memory_by_node(self, pid):
        return self.memory

    def command_line(self, pid):
        return self.lines[pid]

    def usage(self, pids):
        return {pid: (self.cpu_seconds.get(pid, 0.0), 0) for pid in pids}


async def test_vms_that_start_at_once_spread_and_a_stopped_one_makes_room():
    host = Host()
    async with trio.open_nursery() as nursery:
        for name in "abcd":
            nursery.start_soon(host.start, name)
    on_second = [one for one in host.guests.values() if host.given(one)[0] == SECOND]
    assert len(on_second) == 2
    on_second[0].is_alive = False
    assert host.given(await host.start("e"))[0] == SECOND


async def test_a_restarted_node_knows_where_vms_are_and_which_have_outgrown_their_nodes():
    host = Host()
    first, second = await host.start("first"), await host.start("second", cpu_shares=300)
    assert await host.service.node_for(second, second.vm.with_plugged(memory_bytes=GIB)) == 1
    assert (
        await host.service.node_for(second, second.vm.with_plugged(memory_bytes=16 * GIB)) is None
    )
    first.cpus = 5  # The node dies before it has lifted the confinement.
    host.restart_node()
    await host.service.reconcile()
    assert (host.given(first), host.given(second)) == ((ALL, 100), (SECOND, 300))
    assert await host.service.report(first) == (None, "the VM has outgrown node 0", "")
    assert await host.service.report(second) == (1, "", "")
    host.restart_node()
    assert host.given(await host.start("third"))[0] == FIRST


async def test_a_busy_vm_leaves_its_crowded_node_and_returns():
    host = Host()
    busy, _, calm = [await host.start(name, cpus=4) for name in ("busy", "other", "calm")]
    await host.service.reconcile()
    host.cpu_seconds[busy.process.pid] = 1e6
    await host.service.reconcile()
    assert (host.given(busy)[0], host.given(calm)[0]) == (ALL, FIRST)
    assert "its vCPUs use all nodes" in (await host.service.report(busy)).numa_why
    await host.service.reconcile()
    assert host.given(busy)[0] == FIRST
    requests = host.requests
    await host.service.reconcile()
    assert host.requests == requests


async def test_memory_that_has_spilled_to_another_node_is_reported():
    host = Host()
    guest = await host.start("web")
    host.memory = {0: 3 * GIB, 1: GIB // 10}
    assert await host.service.report(guest) == (0, "", "")
    host.memory = {0: 3 * GIB, 1: GIB}
    assert "25 % of its memory is on other nodes" in (await host.service.report(guest)).numa_why


async def test_an_older_launcher_starts_the_vm_and_the_rest_follows_its_upgrade():
    host = Host()
    host.is_old = True
    guest = await host.start("web", cpu_shares=300)
    report = await host.service.report(guest)
    assert (
        "100 CPU shares instead of 300: the VM launcher is from an earlier" in report.shares_warning
    )
    assert "from an earlier release" in report.numa_why
    host.is_old = False
    for _ in range(2):
        await host.service.reconcile()
    assert await host.service.report(guest) == (0, "", "")
    assert host.given(guest) == (FIRST, 300)


@pytest.mark.parametrize(
    ("launcher", "probe_output", "why"),
    [
        (Scheduling(ALL, frozenset({0, 1}), 100, False), "end-of-probe", "cpuset controller"),
        (Scheduling(FIRST, frozenset({0, 1}), 100, True), "end-of-probe", "of one node"),
        (Scheduling(ALL, frozenset({1}), 100, True), "end-of-probe", "of one node"),
        (Scheduling(ALL, frozenset({0, 1}), 100, True), "cannot bind memory", "cannot bind memory"),
    ],
)
async def test_a_host_that_cannot_give_a_node_runs_the_vm_and_says_why(launcher, probe_output, why):
    host = Host(launcher)
    host.probe_output = probe_output
    guest = await host.start("web")
    report = await host.service.report(guest)
    assert (report.numa_node, why in report.numa_why, host.requests) == (None, True, 0)


async def test_a_vm_never_gets_cpus_that_the_launcher_is_kept_from():
    host = Host(Scheduling(ALL - {0}, frozenset({0, 1}), 100, True))
    await host.start("second", cpus=4)
    guest = await host.start("first")
    assert host.given(guest)[0] == FIRST - {0}
    host.service.follow(guest, guest.vm.model_copy(update={"numa": "off"}))
    await host.service.apply(guest)
    assert host.given(guest)[0] == ALL - {0}


async def test_a_host_with_one_node_has_nothing_to_do_for_default_shares():
    host = Host()
    host.nodes = [NumaNode(0, ALL, 16 * GIB, 16 * GIB), NumaNode(1, frozenset(), GIB, GIB)]
    guest = await host.start("web")
    assert (host.service.has_work, host.requests) == (False, 0)
    for shares in (300, 100):
        guest.vm = guest.vm.model_copy(update={"cpu_shares": shares})
        host.restart_node()  # between the edit's record and its effect
        await host.service.reconcile()
        assert (host.given(guest), host.service.has_work) == ((ALL, shares), shares != 100)
