"""Constructs the host's objects and loads their records."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from novacron.database.host_records import HostRecords
from novacron.files.stored import Stored
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import VmAdmission
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Ports
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.owed_starts import OwedStarts
from novacron.orchestration.host.pool_evidence import NodeEvidence
from novacron.orchestration.host.power import VmPower
from novacron.orchestration.host.records import RecordsWithReserve
from novacron.tasks.events import Events
from novacron.tasks.queue import Tasks
from novacron.tasks.stored_records import load_records
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.processes import Processes
from novacron.vm.storage.pool import GIVEN_UP_RECORD, LOCAL, Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import owned_pools

SAVED_POOL_KIND = "shared_pool"


class SavedPool(Stored):
    """A shared directory that was added for the whole cluster, and that this node has verified."""

    name: str
    path: str
    id: str
    stamp: str = ""


def build_host(
    context: NodeContext, processes: Processes, missing_handlers: Callable[[], str]
) -> Host:
    data, hooks, vm_settings = context.data, context.hooks, context.vm_settings

    def count_trash_entries(pool: str) -> int:
        return count(pool) if (count := hooks.count_trash_entries.loaded) else 0

    async def admit_write(path: Path, size_bytes: int, what: str) -> None:
        if admit := hooks.admit_write.loaded:
            await admit(path, size_bytes, what)

    def name_in_cluster() -> str:
        return context.own.name if context.peers.all_nodes() else ""

    records = RecordsWithReserve(data)
    events = Events()
    inventory = Inventory(records, events.publish)
    tasks = Tasks(
        records,
        events,
        context.settings,
        missing_handlers,
        name_in_cluster,
        lambda: context.own.name,
    )
    evidence = NodeEvidence(inventory, tasks, context.peers)
    pools = Pools(vm_settings, data, evidence, count_trash_entries, context.own.name, admit_write)
    hypervisor = Hypervisor(
        vm_settings, data, pools, processes, lambda guest: power.publish_state(guest), Ports(hooks)
    )
    admission = VmAdmission(vm_settings, records, inventory, pools, hypervisor, hooks)
    power: VmPower = VmPower(
        context, inventory, tasks, pools, hypervisor, admission, OwedStarts(records)
    )
    hooks.running_vms.provide(power.running)
    return Host(records, events, inventory, tasks, pools, hypervisor, admission, power)


async def open_host(host: Host, node_id: str) -> list[str]:
    """Load the stored records and return warnings for the operator. Raises DatabaseError."""
    notices = await host.records.open()
    for saved in await load_saved_pools(host.records):
        if saved.name not in host.pools.configured():
            host.pools.add(Pool(saved.name, Path(saved.path), shared=True, node=node_id))
    await host.inventory.open()
    await host.tasks.open()
    await host.admission.cordon.load()
    if _names_of_pools(host) != {LOCAL}:
        await load_given_up_pools(host)
    unreadable = (*host.inventory.unreadable, *host.tasks.unreadable)
    return [*notices, *(record.notice for record in unreadable)]


async def load_saved_pools(records: HostRecords) -> list[SavedPool]:
    """Load the cluster's shared directories; an unreadable one comes back from the cluster state."""
    return (await load_records(records, SAVED_POOL_KIND, SavedPool, "pool"))[0]


async def load_given_up_pools(host: Host) -> None:
    """Load which pools are given up. With only the pool local, that can wait for the trash."""
    for name in await host.records.ids(GIVEN_UP_RECORD):
        host.pools.give_up(name)


def _names_of_pools(host: Host) -> set[str]:
    names = {*host.pools.configured(), *(one.pool for one in host.inventory.images.values())}
    return names.union(*map(owned_pools, host.inventory.vms.values()))
