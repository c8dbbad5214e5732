"""What is true in the world, whatever the nodes believe. The checks judge by this."""

from __future__ import annotations

import math

from novacron.orchestration.component import Orchestration
from novacron.units import MIB
from tests.simulation.bridges import BRIDGES
from tests.simulation.disks.mounts import Hung

BALANCER = "balancer"
"""The caller of automatic migrations."""


def qemus_of(world, vm_id):
    """Return the host and the process of each living QEMU of a VM."""
    return [
        (host, qemu) for host in world.hosts for qemu in host.qemu.qemus() if qemu.vm_id == vm_id
    ]


def qemu_of(world, event):
    return world.host(event.facts["host"]).qemu.programs[event.facts["pid"]]


def size_of(qemu):
    """Return the guest's size, without the few pages that an emulated one gets on top."""
    size = qemu.hardware.size
    return size._replace(memory_bytes=size.memory_bytes // MIB * MIB)


def migration_of(host, vm_id):
    """Return the task with which the host's node sends the VM away, or None."""
    task = host.boot.parts.tasks.holder(vm_id) if host.boot and host.boot.is_ready else None
    return task if task and task.kind == "vm.migrate" else None


def is_balanced_away(qemu):
    task = migration_of(qemu.host, qemu.vm_id)
    return task is not None and task.caller == BALANCER


def guest_hosts(world, vm_id):
    """Return the hosts on which the VM's vCPUs run now."""
    return [host for host, qemu in qemus_of(world, vm_id) if host.can_run and qemu.runs_guest]


def is_awake(host):
    """Return whether the host's node has booted, and can take steps."""
    return host.boot is not None and host.boot.is_ready and host.boot.process.can_run


def is_in_touch(host):
    """Return whether the host's node is awake, and can send its heartbeats to a quorum."""
    return is_awake(host) and host.world.voters.reaches_quorum(host)


def can_renew(host):
    """Like :func:`is_in_touch`, but a node renews its lease and thaws its VMs before it is ready."""
    is_up = host.boot is not None and host.boot.process.can_run
    return is_up and host.world.voters.reaches_quorum(host)


def has(host, need):
    """Return whether the host can use *need*, which is a pool or a bridge."""
    return host.has_uplink if need in BRIDGES else host.world.storage.is_usable(need, host.name)


def shared_needs(world):
    return [*world.storage.servers, *BRIDGES]


def has_record(host, vm_id):
    return is_awake(host) and vm_id in host.boot.parts.inventory.vms


def is_arriving(host, vm_id):
    return has_record(host, vm_id) and host.boot.parts.inventory.vms[vm_id].is_arriving


def handed_to(host, vm_id):
    """Return the destination of a migration from *host* that is past its hand-over, or None."""
    move = host.boot.parts.inventory.vms[vm_id].move if has_record(host, vm_id) else None
    return host.world.host(move.node) if move and move.is_leaving else None


def holder_of(world, vm_id):
    """Return the host whose node has the VM, unless a second one has it too."""
    holders = [host for host in world.hosts if has_record(host, vm_id)]
    return holders[0] if len(holders) == 1 else None


def is_held_by_kernel(host, task):
    """Return whether a *task* of the node's queue waits for a call to a mount that hangs."""
    return any(
        isinstance(why, Hung)
        and call.holds_task_in(host.boot.process)
        and _works_for(call.task, task)
        for call, why in host.world.threads.blocked.items()
    )


def _works_for(trio_task, task):
    while trio_task is not None and not trio_task.name.endswith("._run_task_with_retries"):
        trio_task = trio_task.parent_nursery and trio_task.parent_nursery.parent_task
    return trio_task is not None and trio_task.coro.cr_frame.f_locals["entry"].task.id == task.id


def shown_on(host, vm_id):
    """Return the VM's entry in the node's own list, or None."""
    if not has_record(host, vm_id):
        return None
    parts = host.boot.parts
    [entry] = host.boot.process.read(parts.vms.summarize, [parts.inventory.vms[vm_id]])
    return entry


def taken_at(host, vm_id):
    """Return when the VM last failed over, by a node that may start it before it is ready."""
    orchestration = host.boot and host.boot.components.get(Orchestration.name)
    vm = orchestration.host.inventory.vms.get(vm_id) if hasattr(orchestration, "host") else None
    return vm.taken.at if vm and vm.taken else None


def locks_end(host, vm):
    """Return when the file server frees the VM's locks that *host* holds and cannot give up."""
    server = host.world.storage.servers.get(vm.pool)
    if server is None or server.kind != "locks":
        return 0.0
    mount = server.mounts[host.name]
    has_files = any(vm.id in str(file.path) for file in mount.files)
    return mount.lease_ends_at if has_files and mount.lease_ends_at < math.inf else 0.0
