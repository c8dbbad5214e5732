"""A node with the real components of the VM layer and real QEMUs, but no network and no API.

Leaving it is like the death of the node: its VMs run on until the fixture ends them.
"""

from __future__ import annotations

import contextlib
import re
import subprocess
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace

import trio

from guest.build import APPEND, build
from novacron.cluster.state.component import StateComponent
from novacron.config.schema import OrchestrationSettings, VmSettings
from novacron.data_directory import DataDirectory
from novacron.environment import Resources
from novacron.files.disk_reserve import DiskReserve
from novacron.network import Network
from novacron.node.composition import component_classes
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, FeatureServices, Loads
from novacron.orchestration.frame.peer_access import PeerAccess
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.requests import CreateVm, Execute, OfVm, StopVm
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.scheduler.planner import plan_vm
from novacron.orchestration.sites.pairing.component import SitePairing
from novacron.orchestration.storage.requests import OfTrashEntry, RestoreSnapshot, TakeSnapshot
from novacron.security import Security
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.sites.memory_sites import MemorySites
from tests.orchestration.twins import Switchboard
from tests.real_node import running_node
from tests.vm.launching import end_processes
from tests.vm_names import accept_names, vm_named
from tests.waiting import DEADLINE, poll

MIB = 1024**2
FEATURES = [one for one in component_classes() if issubclass(one, Feature)]


class Host:
    """What several runs of a node on one data directory have in common."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.vm = {"reserved_disk_bytes": 0, "memory_overcommit": 10.0}
        self.orchestration: dict[str, object] = {"restart_delay": 0.05}
        self.disk_reserve_bytes = 0
        self.peers = Switchboard().node(root.name)
        self.sites = MemorySites()
        """In place of the pairings, which need the network; see ``memory_sites``."""
        self.state = None
        """What stands in for the component that has the nodes' shared state."""
        self.without_work: set[str] = {"audit the ends of tasks"}  # These nodes have no audit log.
        """The names of background work that does not run, because the test does it by hand."""
        self.broken: set[str] = set()
        """The names of the components that fail to start."""

    @contextlib.asynccontextmanager
    async def running(self, **vm):
        own = Node(self.peers.name, self.peers.name)
        wait_for_peer = trio.sleep_forever if self.state is None else trio.lowlevel.checkpoint
        values = {
            VmSettings: VmSettings(**self.vm | vm),
            OrchestrationSettings: OrchestrationSettings(**self.orchestration),
            PeerAccess: SimpleNamespace(
                own=own,
                peers=self.peers,
                wait_for_peer=wait_for_peer,
                follow_data_network=lambda named: None,
            ),
            StateComponent: self.state,
            Network: None,
            Security: None,
            Resources: SimpleNamespace(
                reserve=DiskReserve(DataDirectory(self.root), self.disk_reserve_bytes, own.name)
            ),
        }
        scopes = {}
        staged = SimpleNamespace(
            without_work=self.without_work, broken=self.broken, sites=self.sites, scopes=scopes
        )
        async with running_node(
            self.root,
            components=[Orchestration, *map(_observed, FEATURES)],
            values=values,
            prepare=lambda component: setattr(component, "staged", staged),
        ) as node:
            services = {
                kind.name: None if kind.name in self.broken else await node[kind].use()
                for kind in FEATURES
            }
            parts = parts_of(node, services)
            parts.stop_work = lambda *names: [scopes[name].cancel() for name in names]
            await parts.tasks.wait_started()
            for task in parts.tasks.unfinished():
                await parts.tasks.wait_recovered(task.id)
            yield parts

    def end(self) -> None:
        """Kill every machine, as a power cut does."""
        end_processes(DataDirectory(self.root))


@cache
def _observed(kind):
    """The feature, loaded at its start, with a cancel scope in ``staged.scopes`` for each loop.

    One class serves all nodes: each further one slows down ``isinstance`` for every component.
    """

    async def run_in_scope(run, scope):
        with scope:
            await run()

    class Observed(kind):
        loads = Loads.BEFORE_READY

        def build(self):
            if kind is not SitePairing:
                return super().build()
            sites = self.staged.sites
            sites.handlers.services.clear()  # Those of an earlier run.
            services = FeatureServices()
            services.sites, services.administration = sites, SimpleNamespace(names=list)
            return services

        async def _build_and_open(self):
            if self.name in self.staged.broken:
                raise VmUnavailableError("injected fault")
            await super()._build_and_open()
            scopes = self.staged.scopes
            for work in self._work:
                scopes[work.name] = scope = trio.CancelScope()
                # Not on the object itself: a test may run that by hand.
                if work.name in self.staged.without_work:
                    scope.cancel()
            self._work = [
                SimpleNamespace(
                    run=partial(run_in_scope, _after_checkpoint(one.run), scopes[one.name]),
                    statuses=one.statuses,
                    health_problem=one.health_problem,
                )
                for one in self._work
            ]

        async def drain(self):
            """No lease is extended: the other nodes see this one die."""

    return Observed


def _after_checkpoint(run):
    async def checked():
        await trio.lowlevel.checkpoint()
        await run()

    return checked


class Parts(SimpleNamespace):
    __eq__, __hash__ = object.__eq__, object.__hash__


SHORT_NAMES = {
    "vms": "vms.vms",
    "disks": "storage.disks",
    "restores": "storage.restores",
    "pool_service": "storage.pools",
    "lost_pools": "storage.lost_pools",
    "fencing": "fence",
    "vm_catalog": "fence.catalog",
    "own_host": "nodes.own",
    "network_topology": "guest_networks.topology",
    "image_locator": "images.locator",
    "cluster_images": "images.cluster",
    "migration": "migration.source",
    "arrivals": "migration.destination",
    "drains": "drains.drainer",
    "failover": "failover",
    "backups": "backups",
    "ceph": "ceph.pools",
    "lvm": "lvm",
    "sources": "sources",
    "foreign_imports": "sources.foreign_imports",
}
"""Where an object's own name is taken by another feature, or says too little."""


def parts_of(node, services):
    """The objects of the host and of all features that have started, by name."""
    orchestration, found = node[Orchestration], {}
    # Where a part of the sites has the name of another, the other is meant.
    names = sorted(services, key=lambda name: not name.startswith("site_"))
    # Their parts have general names, and are reached through ``parts.lvm`` and ``parts.sources``.
    names = [name for name in names if name not in ("lvm", "sources")]
    for one in filter(None, map(services.get, names)):
        found |= {name: part for name, part in vars(one).items() if not name.startswith("_")}
    for name, path in SHORT_NAMES.items():
        component, _, part = path.partition(".")
        if (one := services[component]) is not None:
            found[name] = getattr(one, part) if part else one
    for one in filter(None, services.values()):
        for part in vars(one).values():
            accept_names(part, orchestration.host.inventory)
    found |= orchestration.host._asdict()
    return Parts(**found, node=node, context=orchestration.context, rbd_pools=node["ceph"].saved)


def disk_path(parts, disk) -> Path:
    return parts.pools.get(disk.pool).path / disk.file


def vm_directory(parts, vm) -> Path:
    return parts.pools.get(vm.pool).path / "machines" / vm.id


async def ended(parts, task):
    """The result of *task*, which must succeed."""
    done = await parts.tasks.wait_ended(task.id)
    assert done.state == "done", done.error
    return done.result


async def do(parts, action, request):
    return await ended(parts, await action(request, "test"))


async def failure(parts, task):
    """Why *task* failed, which it must."""
    done = await parts.tasks.wait_ended(task.id)
    assert done.state == "failed"
    return done.error


async def submit(parts, request):
    """Queue a create on this node without the scheduler, which may not be loaded.

    Unless the request says otherwise, the VM gets QEMU's own CPU model and no generation ID.
    """
    host = parts.node[Orchestration].host
    reservations = Reservations(parts.context.hooks)
    request = await reservations.with_default_network(request)
    machine_type = (await host.hypervisor.capabilities()).qemu.machine_type
    plan = await plan_vm(host, reservations, request, machine_type)
    return await parts.provisioner.create(await parts.provisioner.admit(plan), "test")


async def create(parts, name, **more):
    """A machine whose firmware finds nothing to boot: enough for all that QEMU alone decides."""
    wanted = CreateVm(**{"name": name, "memory_bytes": 64 * MIB, "disk_bytes": MIB, **more})
    await ended(parts, await submit(parts, wanted))
    return vm_named(parts.inventory, name)


async def unplug(parts, name="web"):
    """Take away the VM's NIC on the user network, which keeps it from migrating automatically."""
    vm = vm_named(parts.inventory, name)
    await do(parts, parts.commands.stop, StopVm(vm=vm.id, force=True))
    await parts.inventory.update(vm.id, nics=())
    await do(parts, parts.commands.start, OfVm(vm=vm.id))
    return vm_named(parts.inventory, name)


async def create_movable(parts, name, **more):
    await create(parts, name, **more)
    return await unplug(parts, name)


async def until(condition, what="it"):
    """Wait for what happens in its own time."""
    with trio.move_on_after(DEADLINE):
        while not poll(condition):
            await trio.sleep(0.02)
        return
    raise AssertionError(f"{what} did not happen")


def state(parts, name):
    return next(vm for vm in parts.vms.list() if vm["name"] == name)


async def bring(parts, name, path, kind="boot", pool="local"):
    """Have the node take the file *path* as an image."""

    async def chunks():
        with open(path, "rb") as file:
            while data := file.read(MIB):
                yield data

    return await ended(parts, await parts.images.receive(name, kind, "", 0, pool, "test", chunks()))


async def boot(parts, name="web", **more):
    """A machine with the small guest, whose agent answers."""
    if not parts.inventory.images:
        kernel, initrd = await trio.to_thread.run_sync(build, print)
        await bring(parts, "kernel", kernel)
        await bring(parts, "initrd", initrd)
    wanted = {"kernel": "kernel", "initrd": "initrd", "append": APPEND}
    wanted |= {"memory_bytes": 256 * MIB, **more}
    machine = await create(parts, name, **wanted)
    await answering(parts, name)
    return machine


async def boot_with_disk(parts, name="web", **more):
    """The same with a file system on its first disk, mounted at /mnt."""
    machine = await boot(parts, name, **{"disk_bytes": 64 * MIB, **more})
    await shell(parts, "mke2fs /dev/vda && mkdir -p /mnt && mount /dev/vda /mnt", name)
    return machine


async def answering(parts, name="web"):
    """Wait for the agent of a guest that starts."""
    guest = parts.power.state(vm_named(parts.inventory, name).id).guest
    with trio.fail_after(2 * DEADLINE):
        while not await guest.agent.ping():
            await trio.sleep(0.1)


async def run(parts, name, *command, data=None):
    """What *command* printed in the guest, where it must succeed."""
    done = await parts.access.execute(Execute(vm=name, command=command, input=data))
    assert done["exit_code"] == 0, done
    return done["stdout"]


async def shell(parts, text, name="web"):
    """What *text* printed in the guest's shell, where it must succeed."""
    return (await run(parts, name, "sh", "-c", text)).strip()


def layers(parts, name="web"):
    """The disk's name for each of its qcow2 files, which must all be sound."""
    machine = vm_named(parts.inventory, name)
    found = sorted(vm_directory(parts, machine).glob("*.qcow2"))
    for file in found:
        command = ["qemu-img", "check", "-U", "-f", "qcow2", file]
        checked = subprocess.run(command, capture_output=True, text=True)
        assert checked.returncode in (0, 3), checked.stdout + checked.stderr
    return [re.split("[_.]", file.name)[0] for file in found]


async def take(parts, name, **more):
    wanted = TakeSnapshot(vm="web", name=name, **more)
    return await ended(parts, await parts.snapshots.create(wanted, "test"))


async def restore(parts, name):
    wanted = RestoreSnapshot(vm="web", snapshot=name)
    return await ended(parts, await parts.snapshots.restore(wanted, "test"))


async def empty_trash(parts):
    """Purge every entry, and wait until their space is freed."""
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
    for entry in parts.trash_store.entries():
        await ended(parts, await parts.trash.purge(OfTrashEntry(entry=entry.id), "test"))
