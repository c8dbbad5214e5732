"""The choice of a NUMA node, the release from a crowded one, and what the kernel says of both."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.units import GIB
from novacron.vm.qemu import numa, scheduling_facts
from novacron.vm.qemu.command_line import DeviceOptions, Invocation, command_line
from novacron.vm.qemu.numa import Load, NumaNode, Size
from novacron.vm.qemu.processes import Scheduling
from novacron.vm.spec import Vm


def node(id, cpus=8, gib=64, available_gib=None):
    available = gib if available_gib is None else available_gib
    return NumaNode(id, frozenset(range(8 * id, 8 * id + cpus)), gib * GIB, available * GIB)


def size(cpus, gib):
    return Size(cpus, gib * GIB)


TWO = node(0), node(1)


@pytest.mark.parametrize(
    ("wanted", "nodes", "residents", "devices", "expected"),
    [
        (size(8, 64), TWO, [], (), 0),
        (size(9, 1), TWO, [], (), "larger than any node"),
        (size(1, 65), TWO, [], (), "larger than any node"),
        (size(2, 4), TWO, [(0, size(1, 1))], (), 1),
        # Memory that would spill counts for more than vCPUs that may be idle.
        (size(1, 8), TWO, [(0, size(1, 60)), (1, size(8, 8)), (1, size(8, 8))], (), 1),
        (size(2, 4), (node(0, cpus=0), node(1, gib=0), node(2)), [(2, size(8, 32))], (), 2),
        (size(2, 4), (node(0, available_gib=3), node(1)), [(1, size(8, 32))], (), 1),
        (size(2, 4), (node(0, available_gib=3), node(1, available_gib=3)), [], (), "free memory"),
        (size(2, 4), TWO, [(1, size(8, 32))], (1,), 1),
        (size(2, 40), (node(0), node(1, gib=32)), [], (1,), "its PCI devices"),
    ],
)
def test_a_vm_gets_the_emptiest_node_that_suits_it(wanted, nodes, residents, devices, expected):
    choice = numa.choose(wanted, nodes, residents, devices)
    if isinstance(expected, str):
        assert (choice.node, expected in choice.why_none) == (None, True)
    else:
        assert choice == (expected, "")


@pytest.mark.parametrize(
    ("loads", "expected"),
    [
        # With a CPU for each vCPU, nobody waits.
        ([Load(8, 8, True)], [True]),
        ([Load(4, 4, True), Load(4, 4, False)], [True, True]),
        ([Load(8, 3, True), Load(8, 3, True)], [True, True]),
        ([Load(8, 4.5, True), Load(8, 3, True), Load(2, 0.5, True)], [False, True, True]),
        # Between the two thresholds, nothing changes.
        ([Load(8, 3, False), Load(8, 3, True)], [False, True]),
        ([Load(8, 1, False), Load(8, 3, True)], [True, True]),
    ],
)
def test_the_busiest_vms_leave_a_crowded_node(loads, expected):
    assert numa.confine(8, loads) == expected


@given(st.lists(st.builds(Load, st.integers(1, 8), st.floats(0, 8), st.booleans()), max_size=12))
def test_confined_vms_never_crowd_their_node_and_a_steady_load_comes_to_rest(loads):
    def step(loads):
        decided = zip(loads, numa.confine(8, loads), strict=True)
        return [load._replace(is_confined=is_confined) for load, is_confined in decided]

    kept = [load for load in step(loads) if load.is_confined]
    assert sum(one.cpus for one in kept) <= 8 or sum(one.used_cpus for one in kept) < 6.41
    assert step(step(step(loads))) == step(step(loads))


@pytest.mark.parametrize("shared_ram", [False, True])
@pytest.mark.parametrize("preferred", [None, 0, 13])
def test_the_command_line_tells_the_node_of_a_running_qemu(preferred, shared_ram):
    qemu = Invocation("qemu", (10, 0), "kvm", shared_ram=shared_ram, numa_node=preferred)
    decoy = [("append", "-object memory-backend-ram,host-nodes=5,policy=preferred")]
    line = command_line(Vm(name="web", memory_bytes=GIB), qemu, DeviceOptions((), decoy))
    assert numa.node_of_command_line("\0".join(line)) == preferred


def put(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{text}\n")


def test_nodes_without_cpus_or_memory_are_read_as_such(tmp_path, monkeypatch):
    monkeypatch.setattr(scheduling_facts, "NODES", tmp_path)
    figures = {"MemTotal": 100, "MemFree": 10, "Active(file)": 5, "Inactive(anon)": 50}
    for id, cpus, kib in ((10, "", figures), (2, "0-1,4", {"MemTotal": 0})):
        put(tmp_path / f"node{id}/cpulist", cpus)
        lines = (f"Node {id} {name}:   {value} kB" for name, value in kib.items())
        put(tmp_path / f"node{id}/meminfo", "\n".join(lines))
    assert scheduling_facts.numa_nodes() == [(2, {0, 1, 4}, 0, 0), (10, set(), 102400, 15360)]


@pytest.mark.parametrize(
    ("group", "controllers", "expected"),
    [
        ("unit/machine-7b1f", "cpuset cpu memory", (250, True)),
        ("unit/launcher", "cpu memory", (250, False)),
        # A launcher that shares its cgroup makes none, and this weight is not the VM's.
        ("unit/session-1.scope", "cpuset cpu memory", (0, False)),
    ],
)
def test_only_a_cgroup_of_the_launcher_gives_shares(
    tmp_path, monkeypatch, group, controllers, expected
):
    monkeypatch.setattr(scheduling_facts, "PROC", tmp_path)
    monkeypatch.setattr(scheduling_facts, "CGROUP_MOUNTS", (tmp_path / "unified", tmp_path))
    put(tmp_path / "7/status", "Cpus_allowed_list:\t2-3\nMems_allowed_list:\t0-1")
    put(tmp_path / "7/cgroup", f"1:cpu:/\n0::/{group}")
    put(tmp_path / "unit/cgroup.controllers", controllers)
    put(tmp_path / group / "cpu.weight", 250)
    assert scheduling_facts.scheduling(7) == ({2, 3}, {0, 1}, *expected)
    assert scheduling_facts.scheduling(8) == Scheduling()
