"""Names the running VMs whose CPU keeps them from migrating live to some host."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

import trio

from novacron.orchestration.checks.doctor.findings import Finding, ok, warning
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.host import Host
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.baseline import guaranteed_features
from novacron.orchestration.scheduler.candidates import why_cpu_cannot_migrate
from novacron.placement.default_cpu import fitted, flags_lost
from novacron.record import Record
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Hardware

MAX_NAMES: Final = 10
MAX_PROBLEMS: Final = 5


class RunningCpu(Record):
    name: str
    host: HostStatus
    stored: Hardware
    running: Hardware


async def check_cpus(host: Host, nodes: NodeServices, cluster: ClusterRecords) -> Finding:
    """Check the VMs of all nodes, since an operator runs the doctor on the host that has joined."""
    with contextlib.suppress(VmUnavailableError):
        await host.hypervisor.probe_host()
    own, neighbours = await nodes.own.status(), await nodes.neighbours.query_changes(only=())
    vms = []
    for vm in host.power.running():
        running = await host.hypervisor.hardware(vm)
        # After an edit, the difference is what the next start changes.
        vms.append(RunningCpu(vm.name, own, running if vm.restart_needed else vm, running))
    await cluster.refresh()
    others = {one.node.id: one.host for one in neighbours if one.host}
    for record in [*cluster.view(VMS).values()]:
        if (status := others.get(record.node)) and record.spec.get("wanted") == "running":
            await trio.lowlevel.checkpoint()
            with contextlib.suppress(VmUnavailableError):
                # Only its own node knows whether it has booted elsewhere, or before an edit.
                spec = record.vm()
                booted = fitted(spec, guaranteed_features(status)) if status.is_probed else spec
                vms.append(RunningCpu(spec.name, status, spec, booted))
    return judge_cpus(vms, [own, *others.values()])


def judge_cpus(vms: Sequence[RunningCpu], hosts: Sequence[HostStatus]) -> Finding:
    """Compare the VMs with what the *hosts* have last reported."""
    alike: dict[tuple[str, str, str], list[RunningCpu]] = defaultdict(list)
    for vm in vms:
        alike[vm.host.id, vm.running.cpu_model, vm.running.cpu_flags].append(vm)
    stuck: dict[str, set[tuple[str, str]]] = defaultdict(set)
    for group in alike.values():
        for host in hosts:
            if why := why_cpu_cannot_migrate(group[0].running, group[0].host, host):
                stuck[why].update((vm.name, host.name) for vm in group)
    problems = sorted(
        f"{_names(vm for vm, _ in pairs)} cannot migrate live to "
        f"{_names(host for _, host in pairs)}: {why}"
        for why, pairs in stuck.items()
    )
    reduced = [vm.name for vm in vms if flags_lost(vm.stored, vm.running)]
    fewer = [f"running with fewer CPU flags than stored: {_names(reduced)}"] if reduced else []
    if problems:
        if len(problems) > MAX_PROBLEMS:
            problems[MAX_PROBLEMS:] = [f"and {len(problems) - MAX_PROBLEMS} more"]
        return warning(
            "cpu.cannot_migrate",
            "; ".join(problems + fewer),
            "renew each VM's CPU with `novacron vm edit NAME --cpu-model auto` and a restart; "
            "between vendors, or to a host that emulates, migrate with --offline",
        )
    if fewer:
        return warning(
            "cpu.fewer_flags",
            fewer[0],
            "restart each VM on a host that has its flags, or renew its CPU with "
            "`novacron vm edit NAME --cpu-model auto`",
        )
    return ok("every host has the CPU flags of every running VM")


def _names(names: Iterable[str]) -> str:
    found = sorted(set(names))
    more = len(found) - MAX_NAMES
    return ", ".join(found[:MAX_NAMES]) + (f" and {more} more" if more > 0 else "")
