"""Creating, verifying, restoring and deleting backups."""

from __future__ import annotations

import os
import signal
from collections.abc import Container, Iterator
from copy import deepcopy
from dataclasses import astuple, dataclass, field, replace
from itertools import combinations
from typing import Any, Self

from tests.model.guest_writes import write_device
from tests.model.model import NEW_BACKUP, Backup, Displaced, Model, State, Vm
from tests.model.mounts import CEPH, NODES, POOLS
from tests.model.nodes import Node, wait_for
from tests.model.operations.operation import MOST_VMS, Choice, Operation, require
from tests.model.vault import TARGET, Vault

HOME = ""


def _on_full_target(model: Model) -> list[str]:
    return ["on a full target"] if model.target_is_full else []


class BackUp(Operation):
    QUEUES = False

    def submit(self, node: Node) -> Any:
        return node.call("POST", f"vms/{self.name}/backups", {"target": TARGET})

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        then = Vm(vm.node, vm.pool, vm.state.cold(), vm.restart, vm.protect, id=vm.id)
        contents = {name: disk.content for name, disk in vm.state.disks.items()}
        model.backups[NEW_BACKUP] = Backup(contents, then)

    def copies_one_moment(self) -> bool:
        return True

    def excuse(self, model: Model) -> str:
        return "the target is full" if model.target_is_full else super().excuse(model)

    def aspects(self, model: Model) -> Iterator[str]:
        yield from _on_full_target(model)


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

    def aspects(self, model: Model) -> Iterator[str]:
        yield from _on_full_target(model)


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

    def aspects(self, model: Model) -> Iterator[str]:
        yield from _on_full_target(model)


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

    def _restored(self, model: Model, evicted: Container[str] = ()) -> Vm:
        """*evicted*: the disks, or HOME for the VM's directory, that a full pool has no room for."""
        then = model.backups[self.backup].vm
        state = then.state.cold()

        def place(part: str, former: str, otherwise: str) -> str:
            is_usable = part not in evicted and not model.is_unmounted(self.node, {former})
            return self.pool or (former if is_usable else otherwise)

        home = place(HOME, then.pool, "local")
        for name, disk in state.disks.items():
            pool = home if disk.pool == then.pool else place(name, disk.pool, home)
            state.disks[name] = replace(disk, pool=pool)
        return Vm(self.node, home, state, then.restart, then.protect)

    def apply(self, model: Model) -> None:
        self._add(model, self._restored(model))

    def _add(self, model: Model, vm: Vm) -> None:
        require(not model.is_unmounted(self.node, vm.pools()), "unmounted")
        model.vms[self.name] = vm

    def other_successes(self, model: Model) -> Iterator[Model]:
        then = model.backups[self.backup].vm
        former = {HOME: then.pool} | {name: one.pool for name, one in then.state.disks.items()}
        cramped = [part for part, pool in former.items() if model.is_full(self.node, {pool})]
        for count in range(0 if self.pool else len(cramped)):
            for evicted in combinations(cramped, count + 1):
                after = deepcopy(model)
                self._add(after, self._restored(model, evicted))
                yield after

    def pools(self, model: Model) -> set[tuple[str, str]]:
        pools = self._restored(model).pools() | model.image_pools(self.node)
        return {(self.node, pool) for pool in pools}

    def aspects(self, model: Model) -> Iterator[str]:
        yield from _on_full_target(model)
        then, vm = model.backups[self.backup].vm, self._restored(model)
        if vm.pools() != then.pools():
            yield "into other pools"
        if len(vm.pools()) > 1:
            yield "into several pools"
        if CEPH in vm.pools():
            yield "into Ceph"


@dataclass
class RestoreLive(RestoreBackup):
    """The guest writes as soon as it runs, to the disk that is copied last."""

    block: int
    value: int
    ending: str
    """What follows the write: "kill qemu", "force stop", or nothing."""
    start_failure: str | None = None
    """None until the node has answered."""
    written_disk: str = ""
    wrote_during_copy: bool = False
    has_ended: bool = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        # The model reads only whole disks, and a copy cannot end in such a pool.
        if choice.model.full or choice.model.unmounted:
            return None
        if (plain := RestoreBackup.choose(choice)) is None:
            return None
        random = choice.random
        if CEPH in plain._restored(choice.model).pools() and not choice.rarely():
            plain.pool = random.choice(POOLS)
        ending = random.choice(["", "kill qemu", "force stop"])
        return cls(*astuple(plain), random.randrange(8), random.randint(1, 255), ending)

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
            self.wrote_during_copy = self._is_copying(node)
            self._end_qemu(node, view["pid"])
        wait_for(lambda: not self._is_copying(node), "the live restore")
        return started

    def _is_copying(self, node: Node) -> bool:
        return bool(node.get(f"vms/{self.name}")["live_restore"])

    def _end_qemu(self, node: Node, pid: int) -> None:
        if self.ending == "kill qemu":
            os.kill(pid, signal.SIGKILL)
            self.has_ended = True
            wait_for(lambda: node.get(f"vms/{self.name}")["pid"] != pid, "the end to be noticed")
        elif self.ending:
            stop = node.call("POST", f"vms/{self.name}/stop", {"force": True})["task"]
            self.has_ended = node.ended(stop)["state"] == "done"

    def _add(self, model: Model, vm: Vm) -> None:
        super()._add(model, vm)
        require(all(one.pool != CEPH for one in vm.state.disks.values()), "not an overlay")
        if not self.start_failure:
            vm.boot()
        require(vm.running or "cancel" in self.start_failure, "it has to start")
        if disk := self.written_disk:
            vm.state.disks[disk] = vm.state.disks[disk].written(self.block, self.value)
        if self.has_ended and (self.ending, vm.restart) != ("kill qemu", "on-failure"):
            vm.stop()

    def partly_applied(self, model: Model) -> Iterator[Model]:
        """The restore stands if its start is interrupted, and a stop if its answer is lost."""
        stopped = deepcopy(model)
        self.apply(stopped)
        stopped.vms[self.name].stop()
        yield stopped

    def other_successes(self, model: Model) -> Iterator[Model]:
        if self.ending == "force stop" and self.written_disk and not self.has_ended:
            yield from self.partly_applied(model)

    def aspects(self, model: Model) -> Iterator[str]:
        yield from super().aspects(model)
        if self.wrote_during_copy:
            yield f"with a write{self.ending and ' and '}{self.ending} during the copy"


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
        disks = {
            name: replace(disk, pool=present[name].pool if name in present else vm.pool, id="")
            for name, disk in kept.disks.items()
        }
        was_running = vm.running
        vm.return_to(State(disks, kept.variables, vm.state.iso, vm.state.size))
        if was_running:
            vm.boot()

    def aspects(self, model: Model) -> Iterator[str]:
        yield from _on_full_target(model)
