"""The VMs of a simulated cluster, and what an operator does to them while faults strike."""

from __future__ import annotations

import contextlib
import itertools
from dataclasses import dataclass, field

from novacron.units import MIB
from tests.simulation.bridges import BRIDGE
from tests.simulation.calls import OPERATOR, call, ready_boot, run_task
from tests.simulation.disks import copies

NFS, CEPH, LOCAL = "nfs", "ceph", "local"
REPLICATE_SECONDS = 10
MAX_SNAPSHOTS = 2


@dataclass(eq=False)
class Vm:
    """What the operator may expect of a VM."""

    name: str
    pool: str
    fails_over: bool = True
    after: Vm | None = None
    bridge: str | None = None
    id: str = ""
    should_run: bool | None = True
    """None from the beginning of a start or a stop until the operator knows its outcome."""
    host: object = None
    """Where the VM was when the cluster had last recovered."""
    snapshots: set[str] = field(default_factory=set)
    """Those that were confirmed, and that nobody has asked to delete."""

    @property
    def needs(self):
        return [self.pool, self.bridge] if self.bridge else [self.pool]

    @property
    def has_replica(self):
        return self.fails_over and self.pool == LOCAL


@dataclass
class Operation:
    kind: str
    text: str
    run: object
    vm: Vm | None
    hosts: list
    """The hosts that do the work."""


STEPS = {
    "start": 140,
    "stop": 60,
    "migrate": 850,
    "snapshot": 270,
    "delete_snapshot": 430,
    "clone": 600,
    "backup": 680,
    "export": 320,
    "drain": 1600,
    "balance": 1600,
}
"""A fault strikes within so many steps of an operation's tasks, so these must reach beyond the last."""
WEIGHTS = {
    "start": 12,
    "stop": 2,
    "migrate": 6,
    "snapshot": 3,
    "delete_snapshot": 3,
    "clone": 3,
    "backup": 3,
    "export": 2,
    "drain": 2,
    "balance": 1,
}


class Workload:
    def __init__(self, world):
        self._world, self._random = world, world.random("workload")
        self._numbers = itertools.count(1)
        database = Vm("db", self._random.choice((NFS, CEPH)))
        self.vms = [
            database,
            Vm("shop", CEPH if database.pool == NFS else NFS, after=database),
            Vm("web", self._random.choice((NFS, CEPH)), bridge=BRIDGE),
            Vm("mail", LOCAL),
            Vm("batch", NFS, fails_over=False),
        ]
        self.clones = {}
        """By name: None until the clone is confirmed, and then the write that it must have."""
        self.cordoned = set()

    async def create_vms(self):
        await copies.add_backup_target(self._world.hosts[0])
        for vm in self.vms:
            vm.host = vm.after.host if vm.after else self._random.choice(self._world.hosts)
            await run_task(
                vm.host,
                "vm.create",
                name=vm.name,
                pool=vm.pool,
                bridge=vm.bridge,
                memory_bytes=64 * MIB,
                disk_bytes=MIB,
                on_node_loss="restart" if vm.fails_over else "wait",
                replicate_seconds=REPLICATE_SECONDS if vm.has_replica else 0,
                after=(vm.after.name,) if vm.after else (),
            )
            [vm.id] = [
                id for id, one in vm.host.boot.parts.inventory.vms.items() if one.name == vm.name
            ]

    def choose(self, only=()):
        """Return an operation that is possible now; None if *only* allows none."""
        kinds = {kind: weight for kind, weight in WEIGHTS.items() if kind in only or not only}
        while kinds:
            [kind] = self._random.choices(list(kinds), list(kinds.values()))
            if vms := [vm for vm in self.vms if _suits(kind, vm)]:
                vm = self._random.choice(vms)
                return getattr(self, f"_{kind}")(vm)
            del kinds[kind]
        return None

    def _written(self, vm):
        return self._world.storage.ledger.confirmed(vm.id)

    def _start(self, vm):
        async def run():
            vm.should_run = None
            await run_task(vm.host, "vm.start", vm=vm.id)
            vm.should_run = True

        return Operation("start", f"vm start {vm.name}", run, vm, [vm.host])

    def _stop(self, vm):
        force = self._random.random() < 0.5

        async def run():
            vm.should_run = None
            await run_task(vm.host, "vm.stop", vm=vm.id, force=force)
            vm.should_run = False

        return Operation("stop", f"vm stop {vm.name}{' --force' * force}", run, vm, [vm.host])

    def _migrate(self, vm):
        target = self._random.choice([one for one in self._world.hosts if one is not vm.host])

        async def run():
            await run_task(vm.host, "vm.migrate", vm=vm.id, to=target.name)

        text = f"vm migrate {vm.name} --to {target.name}"
        return Operation("migrate", text, run, vm, [vm.host, target])

    def _snapshot(self, vm):
        name = f"snapshot-{next(self._numbers)}"

        async def run():
            await run_task(vm.host, "vm.snapshot", vm=vm.id, name=name, memory=False)
            vm.snapshots.add(name)

        return Operation("snapshot", f"vm snapshot {vm.name} {name}", run, vm, [vm.host])

    def _delete_snapshot(self, vm):
        name = self._random.choice(sorted(vm.snapshots))

        async def run():
            vm.snapshots.discard(name)
            await run_task(vm.host, "vm.snapshot.delete", vm=vm.id, snapshot=name)

        text = f"vm snapshot {vm.name} --delete {name}"
        return Operation("delete_snapshot", text, run, vm, [vm.host])

    def _clone(self, vm):
        name = f"clone-{next(self._numbers)}"

        async def run():
            self.clones[name] = None
            written = self._written(vm)
            await run_task(vm.host, "vm.clone", vm=vm.id, name=name, isolated=True)
            self.clones[name] = written

        return Operation("clone", f"vm clone {vm.name} {name}", run, vm, [vm.host])

    def _backup(self, vm):
        async def run():
            written = self._written(vm)
            result = await run_task(vm.host, "backup.create", vm=vm.id, target=copies.TARGET)
            copies.check_backup(self._world, result, written)

        return Operation("backup", f"backup create {vm.name}", run, vm, [vm.host])

    def _export(self, vm):
        async def download(exports):
            async with contextlib.aclosing(exports.send(vm.id, OPERATOR.name)) as chunks:
                return b"".join([chunk async for chunk in chunks])

        async def run():
            boot, written = ready_boot(vm.host), self._written(vm)
            copies.check_archive(
                self._world, await boot.call(download, boot.parts.exports), written
            )

        return Operation("export", f"vm export {vm.name}", run, vm, [vm.host])

    def _drain(self, vm):
        async def run():
            self.cordoned.add(vm.host)
            await run_task(vm.host, "node.drain")

        others = [one for one in self._world.hosts if one is not vm.host]
        hosts = [vm.host, self._random.choice(others)]
        return Operation("drain", f"node drain {vm.host.name}", run, None, hosts)

    def _balance(self, vm):
        asked = self._random.choice(self._world.hosts)

        async def run():
            await run_task(asked, "cluster.rebalance", even=True)

        return Operation(
            "balance", f"rebalance --even on {asked.name}", run, None, [asked, vm.host]
        )

    async def tidy(self):
        """Check and delete the clones, and uncordon the drained nodes, in a cluster that has recovered."""
        for host in sorted(self.cordoned, key=hash):
            await call(host, "node.uncordon")
        self.cordoned.clear()
        for host in self._world.hosts if self.clones else ():
            for entry in (await call(host, "vm.list"))["vms"]:
                if entry["name"] in self.clones:
                    record = host.boot.parts.inventory.vms[entry["id"]]
                    copies.check_clone(host, record, self.clones[entry["name"]] or 0)
                    await run_task(host, "vm.delete", vm=entry["id"], force=True)
        self.clones.clear()


def _suits(kind, vm):
    match kind:
        case "start":
            return not vm.should_run
        case "stop" | "drain" | "balance":
            return vm.should_run
        case "snapshot":
            return len(vm.snapshots) < MAX_SNAPSHOTS
        case "delete_snapshot":
            return bool(vm.snapshots)
    return True
