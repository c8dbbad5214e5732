"""Whole nodes on a host with two NUMA nodes of two CPUs and 1 GiB, as in ``tests/lab/machine/command.py``.

This shows where pages and vCPUs are, and never what that gains. Its name keeps it out of
``make test-lab``, since its VMs are emulated twice: ``make test-release``.
"""

import contextlib
import os
import re
import subprocess
from collections import Counter
from pathlib import Path

import pytest
import trio

from novacron.data_directory import DataDirectory
from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.launcher import PROGRAM
from tests.lab.guest.test_control_groups import MOUNT
from tests.lab.guest.test_control_groups import delegated as delegated
from tests.orchestration.conftest import hosts as hosts
from tests.orchestration.qemu_host import MIB, bring, create, ended, restore, take, until
from tests.vm.launching import end_processes
from tests.vm_names import vm_named
from tests.waiting import wait_until

CPUS = {0: {0, 1}, 1: {2, 3}, None: {0, 1, 2, 3}}
RAM_MIB, DIMM_MIB, WRITTEN_MIB = 64, 128, 4
GROWING = {"memory_bytes": RAM_MIB * MIB, "max_cpus": 4, "max_memory_bytes": 2048 * MIB}
FIRST_DIMM_ADDRESS = 2**32
SPIN = b"\xeb\xfe".ljust(510, b"\0") + b"\x55\xaa"  # a boot sector that jumps to itself


@pytest.fixture
def pair(delegated, hosts):
    """Two nodes, each with a launcher in a cgroup as systemd delegates it."""
    Path("/proc/sys/kernel/numa_balancing").write_text("0")
    (delegated / "cgroup.subtree_control").write_text("+memory +cpu +pids +cpuset")
    with contextlib.ExitStack() as stack:
        for host in hosts:
            (group := delegated / host.peers.name).mkdir()
            (place := host.root / "vm").mkdir(exist_ok=True)
            script = f"echo $$ >{group}/cgroup.procs; exec {PROGRAM} serve launcher.sock"
            process = subprocess.Popen(["/bin/sh", "-c", script], cwd=place)
            stack.callback(remove, group, process, host)
            host.vm |= {"accelerator": "tcg", "launcher": str(place / "launcher.sock")}
        yield hosts


def remove(group, launcher, host):
    end_processes(DataDirectory(host.root))
    (group / "cgroup.kill").write_text("1")
    launcher.wait()
    wait_until(lambda: "populated 0" in (group / "cgroup.events").read_text(), "an empty group")
    for entry in [*group.glob("*/"), group]:
        entry.rmdir()


def guest_of(parts, name):
    return parts.power.state(vm_named(parts.inventory, name).id).guest


async def create_idle(parts, name, **more):
    """Paused, because firmware that is emulated twice would take most of the host's time."""
    await create(parts, name, **more)
    await guest_of(parts, name).pause()


def cgroup_of(parts, name):
    pid = guest_of(parts, name).process.pid
    return MOUNT / Path(f"/proc/{pid}/cgroup").read_text().strip().removeprefix("0::/")


def cpus_of(parts, name):
    """The CPUs on which any thread of its QEMU may run."""
    found = set()
    for thread in os.listdir(f"/proc/{guest_of(parts, name).process.pid}/task"):
        with contextlib.suppress(ProcessLookupError):
            found |= os.sched_getaffinity(int(thread))
    return found


async def host_address(guest, guest_address):
    command = {"command-line": f"gpa2hva {guest_address:#x}"}
    return int((await guest.execute("human-monitor-command", command)).split()[-1], 16)


async def fill(parts, name, guest_address, *, from_node):
    """Write to the guest's memory from outside, as a migration does, on the CPUs of a node."""
    guest = guest_of(parts, name)
    address = await host_address(guest, guest_address)
    os.sched_setaffinity(0, CPUS[from_node])
    try:
        with open(f"/proc/{guest.process.pid}/mem", "r+b", buffering=0) as memory:
            for offset in range(0, WRITTEN_MIB * MIB, MIB):
                os.pwrite(memory.fileno(), b"numa" * (MIB // 4), address + offset)
    finally:
        os.sched_setaffinity(0, CPUS[None])


async def placement(parts, name, guest_address=0):
    """The policy of the mapping at that address, and its MiB by node, from ``numa_maps``."""
    guest = guest_of(parts, name)
    start = f"{await host_address(guest, guest_address):x} "
    lines = Path(f"/proc/{guest.process.pid}/numa_maps").read_text().splitlines()
    [line] = [one for one in lines if one.startswith(start)]
    print(name, line, flush=True)
    pages = {int(node): int(count) / 256 for node, count in re.findall(r" N(\d)=(\d+)", line)}
    return line.replace(" (many)", "").split()[1], pages


async def shown_node(parts, name):
    shown = await parts.vms.view(vm_named(parts.inventory, name).id)
    return shown["numa_node"], shown["numa_why"]


async def assert_on_node(parts, name, node, *guest_addresses):
    assert await shown_node(parts, name) == (node, "")
    assert cpus_of(parts, name) == CPUS[node]
    for address in guest_addresses:
        policy, mib = await placement(parts, name, address)
        assert (policy, [*mib]) == (f"prefer:{node}", [node])
        assert mib[node] >= WRITTEN_MIB
        counted = local_processes.memory_by_node(guest_of(parts, name).process.pid)
        assert counted[node] >= WRITTEN_MIB * MIB


async def test_pages_are_on_the_chosen_node_after_a_start_a_growth_a_migration_and_a_restore(pair):
    both = 0, FIRST_DIMM_ADDRESS
    async with pair[0].running() as a, pair[1].running() as b:
        await create_idle(a, "web", cpu_shares=300, **GROWING)
        # The larger node comes first, and the kernel puts itself into one at random.
        first, why = await shown_node(a, "web")
        assert first is not None, why
        second = 1 - first
        await fill(a, "web", 32 * MIB, from_node=second)
        await assert_on_node(a, "web", first, 0)

        await a.vms.edit(EditVm(vm="web", memory_bytes=(RAM_MIB + DIMM_MIB) * MIB))
        await fill(a, "web", FIRST_DIMM_ADDRESS, from_node=second)
        await assert_on_node(a, "web", first, *both)

        # The destination chooses for itself, and its first node is taken.
        await create_idle(b, "small")
        await ended(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        await assert_on_node(b, "web", second, *both)
        assert (cgroup_of(b, "web") / "cpu.weight").read_text() == "300\n"

        await take(b, "saved", memory=True)
        await b.power.stop(vm_named(b.inventory, "small"), force=True, timeout_seconds=0)
        await restore(b, "saved")
        await assert_on_node(b, "web", first, *both)
        assert (cgroup_of(b, "web") / "cpu.weight").read_text() == "300\n"


async def test_vms_spread_and_keep_their_nodes_over_a_restart_until_they_outgrow_them(pair):
    names = "one", "two"
    async with pair[0].running() as a:
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(lambda name=name: create_idle(a, name, **GROWING))
        nodes = {name: (await shown_node(a, name))[0] for name in names}
        assert Counter(nodes.values()) == {0: 1, 1: 1}
        await create_idle(a, "large", cpus=3)
        assert await shown_node(a, "large") == (None, "the VM is larger than any node")
        assert ((await placement(a, "large"))[0], cpus_of(a, "large")) == ("default", CPUS[None])
        await a.power.stop(vm_named(a.inventory, "large"), force=True, timeout_seconds=0)

    async with pair[0].running() as a:
        for name in names:
            await assert_on_node(a, name, nodes[name])
        await a.vms.edit(EditVm(vm="one", cpu_shares=20))
        assert (cgroup_of(a, "one") / "cpu.weight").read_text() == "20\n"

        # As the launcher's unit does when it stops, and the next launcher when it starts.
        (cgroup_of(a, "one").parent / "cgroup.subtree_control").write_text("-cpu -cpuset")
        await a.hypervisor.launcher.upgrade()
        weight = cgroup_of(a, "one") / "cpu.weight"
        await until(lambda: weight.read_text() == "20\n", "the return of the shares")
        await until(lambda: all(cpus_of(a, one) == CPUS[nodes[one]] for one in names), "cpusets")

        await a.vms.edit(EditVm(vm="two", numa="off"))
        assert (await shown_node(a, "two"), cpus_of(a, "two")) == ((None, ""), CPUS[None])
        await a.vms.edit(EditVm(vm="two", numa="auto"))
        await until(lambda: cpus_of(a, "two") == CPUS[nodes["two"]], "its return")

        await a.vms.edit(EditVm(vm="one", cpus=3))
        while guest_of(a, "two").memory_bytes < 1024 * MIB:
            # A guest that tells nothing of its memory gets it in small steps.
            before = guest_of(a, "two").memory_bytes
            await a.vms.edit(EditVm(vm="two", memory_bytes=(RAM_MIB + 1024) * MIB))
            assert guest_of(a, "two").memory_bytes > before
        for name in names:
            assert await shown_node(a, name) == (None, f"the VM has outgrown node {nodes[name]}")
            assert cpus_of(a, name) == CPUS[None]
        last = (await guest_of(a, "two").execute("query-memory-devices"))[-1]["data"]
        assert (await placement(a, "two", last["addr"]))[0] == "default"


async def test_busy_vms_leave_a_crowded_node_while_the_other_idles_and_return(pair, tmp_path):
    (disk := tmp_path / "spin.raw").write_bytes(SPIN.ljust(MIB, b"\0"))
    async with pair[0].running() as a:
        await bring(a, "spin", disk, "disk")
        # The idle one takes so much of its node that both others prefer the second.
        await create_idle(a, "idle", cpus=2, memory_bytes=400 * MIB)
        await create(a, "one", image="spin", memory_bytes=32 * MIB)
        await create(a, "two", image="spin", memory_bytes=32 * MIB, cpus=2)
        first, second, third = [(await shown_node(a, one))[0] for one in ("idle", "one", "two")]
        assert second == third == 1 - first

        def released():
            return [name for name in ("one", "two") if cpus_of(a, name) == CPUS[None]]

        await until(released, "a release")
        [name] = released()
        node, why = await shown_node(a, name)
        assert (node, "its vCPUs use all nodes" in why) == (second, True)
        for name in ("one", "two"):
            await guest_of(a, name).pause()
        await until(lambda: not released(), "the return")
