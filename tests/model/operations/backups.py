"""Creating, verifying, restoring and deleting backups."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from dataclasses import astuple, dataclass, field, replace
from typing import Any, Self

from tests.model.guest_writes import write_device
from tests.model.model import NEW_BACKUP, Backup, Displaced, Model, Vm
from tests.model.mounts import NODES
from tests.model.nodes import Node, wait_for
from tests.model.operations.operation import MOST_VMS, Choice, Operation, require
from tests.model.vault import TARGET, Vault


class BackUp(Operation):
    QUEUES = False

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/backups", {"target": TARGET})

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        then = Vm(vm.node, vm.pool, vm.state.cold(), vm.restart, vm.protect, id=vm.id)
        contents = {name: disk.content for name, disk in vm.state.disks.items()}
        model.backups[NEW_BACKUP] = Backup(contents, then)

    def excuse(self, model: Model) -> str:
        return "the target is full" if model.target_is_full else super().excuse(model)


def _any_backup(choice: Choice) -> str:
    """Mostly the latest, which a story has just made."""
    ids = list(choice.model.backups)
    return choice.random.choice(choice.random.choice([ids, ids[-1:], ids[-1:]]))


class VerifyBackup(Operation):
    """*name* is the id of a backup, or the target's for all of them."""

    NEEDS_VM = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        pick = choice.random.choice
        return cls(pick(NODES), pick([TARGET, pick([*choice.model.backups] or [TARGET])]))

    def submit(self, node: Node) -> Any:
        request = {} if self.name == TARGET else {"source": self.name}
        return node.call("POST", f"backup-targets/{TARGET}/verify", request)

    def apply(self, model: Model) -> None:
        """It has to succeed, also on a full target."""


@dataclass
class DeleteBackup(Operation):
    """*name* is the backup's id. It has to succeed on a full target too."""

    vault: Vault = field(repr=False)

    NEEDS_VM = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        if not (ids := list(choice.model.backups)):
            return None
        # The last but one often holds what the last one needs.
        pick = choice.random.choice
        return cls(pick(NODES), pick(pick([ids, ids[-2:][:1]])), choice.vault)

    def submit(self, node: Node) -> Any:
        files = self.vault.needs[self.name]

        def delete() -> Any:
            """A live restore releases its backup only a moment after its copy has ended."""
            started = node.call("DELETE", f"backup-targets/{TARGET}/backups/{self.name}")
            task = node.ended(started["task"])
            return "live restore" not in (task["error"] or {}).get("why", "") and task

        task = wait_for(delete, "the release of the backup")
        if task["state"] == "done":
            self.vault.backups()
            left = (files & self.vault.stored).difference(*self.vault.needs.values())
            assert not left, f"the target still holds {left}, which no other backup needs"
        return {"task": task}

    def apply(self, model: Model) -> None:
        del model.backups[self.name]


@dataclass
class RestoreBackup(Operation):
    """As a new VM, on either node."""

    backup: str
    pool: str | None
    """None: each disk returns to its former pool."""

    NEEDS_VM = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        if not choice.model.backups or len(choice.model.vms) >= MOST_VMS:
            return None
        pick = choice.random.choice
        pool = pick([None, pick(choice.pools)])
        return cls(pick(NODES), f"vm{choice.number}", _any_backup(choice), pool)

    def request(self) -> dict[str, object]:
        return {"source": self.backup, "name": self.name, "pool": self.pool}

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"backup-targets/{TARGET}/restore", self.request())

    def _restored(self, model: Model) -> Vm:
        then = model.backups[self.backup].vm
        state = then.state.cold()
        for name, disk in state.disks.items():
            state.disks[name] = replace(disk, pool=self.pool or disk.pool)
        return Vm(self.node, self.pool or then.pool, state, then.restart, then.protect)

    def apply(self, model: Model) -> None:
        vm = self._restored(model)
        require(not model.is_unmounted(self.node, vm.pools()), "unmounted")
        model.vms[self.name] = vm

    def pools(self, model: Model) -> set[tuple[str, str]]:
        pools = self._restored(model).pools() | model.image_pools(self.node)
        return {(self.node, pool) for pool in pools}


@dataclass
class RestoreLive(RestoreBackup):
    """The guest writes as soon as it runs, to the disk that is copied last."""

    block: int
    value: int
    start_failure: str | None = None
    """None until the node has answered."""
    written_disk: str = ""

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        # The model reads only whole disks, and a copy cannot end in such a pool.
        if choice.model.full or choice.model.unmounted:
            return None
        if (plain := RestoreBackup.choose(choice)) is None:
            return None
        random = choice.random
        return cls(*astuple(plain), random.randrange(8), random.randint(1, 255))

    def request(self) -> dict[str, object]:
        return super().request() | {"live": True}

    def submit(self, node: Node) -> Any:
        """Returns only after the copy, so that interruptions are also aimed at that."""
        started = super().submit(node)
        if (task := node.ended(started["task"]))["state"] != "done":
            return started
        self.start_failure = task["result"].get("warning", "").partition("did not start")[2]
        view = node.get(f"vms/{self.name}")
        if view["pid"]:
            disk = [one["name"] for one in view["disks"] if one["kind"] == "disk"][-1]
            write_device(view["sockets"]["monitor"], disk, self.block, self.value)
            self.written_disk = disk
        wait_for(lambda: not node.get(f"vms/{self.name}")["live_restore"], "the live restore")
        return started

    def apply(self, model: Model) -> None:
        super().apply(model)
        vm = model.vms[self.name]
        if not self.start_failure:
            vm.boot()
        require(vm.running or "cancel" in self.start_failure, "it has to start")
        if disk := self.written_disk:
            vm.state.disks[disk] = vm.state.disks[disk].written(self.block, self.value)

    def partly_applied(self, model: Model) -> Iterator[Model]:
        """The restore stands if its start is interrupted."""
        stopped = deepcopy(model)
        super().apply(stopped)
        yield stopped


@dataclass
class ReplaceFromBackup(Operation):
    backup: str
    is_named: bool
    """If not, the node has to find it: it is the VM's own latest backup."""

    QUEUES = False
    REBOOTS = True

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        backups = choice.model.backups
        own = [id for id, backup in backups.items() if backup.vm.id == choice.vm.id]
        if own and not choice.rarely():
            id = choice.random.choice(own)
            return cls(*choice.subject, id, id != own[-1])
        return cls(*choice.subject, _any_backup(choice), True) if backups else None

    def submit(self, node: Node) -> Any:
        request = {"target": TARGET, "source": self.backup if self.is_named else None}
        return node.call("POST", f"vms/{self.name}/backups/restore", request)

    def apply(self, model: Model) -> None:
        vm, kept = self.vm(model), model.backups[self.backup].vm.state
        require(not vm.protect, "protected")
        require((vm.state.variables is None) == (kept.variables is None), "another firmware")
        present = vm.state.disks
        model.displaced.append(Displaced(self.name, present))
        vm.state.disks = {
            name: replace(disk, pool=present[name].pool if name in present else vm.pool)
            for name, disk in kept.disks.items()
        }
        vm.state.variables = kept.variables
        if vm.running:
            vm.boot()
