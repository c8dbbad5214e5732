"""What every operation has: how it is chosen, how it is asked for, and what it does to the model."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, ClassVar, NamedTuple, Self

from tests.model import sizes
from tests.model.model import Archive, Model, Moment, Vm
from tests.model.nodes import Node
from tests.model.vault import Vault

MOST_VMS = 4


class Refused(Exception):
    """The node has to refuse the operation in this state."""


def require(condition: object, why: str) -> None:
    if not condition:
        raise Refused(why)


class Target(NamedTuple):
    """A part of a VM."""

    kind: str
    """disk or snapshot."""
    name: str

    @property
    def is_data_disk(self) -> bool:
        return self.kind == "disk" and self.name != "root"


@dataclass
class Choice:
    """What an operation is chosen from."""

    model: Model
    random: Random
    name: str
    """Of the VM to work on."""
    number: int
    """Unique in the run, for new names."""
    archives: list[Archive]
    vault: Vault
    pools: Sequence[str]
    largest_bytes: int
    """Of a disk."""
    ahead: Sequence[Operation] = ()
    """In the same queue. The model does not know their effects yet."""
    only_large: bool = False

    @property
    def vm(self) -> Vm:
        return self.model.vms[self.name]

    @property
    def subject(self) -> tuple[str, str]:
        return self.vm.node, self.name

    def disk_size(self) -> int:
        draw = sizes.large_disk_size if self.only_large else sizes.disk_size
        return draw(self.random, self.largest_bytes)

    def rarely(self) -> bool:
        """For what has to be refused, which tests little."""
        return self.random.random() < 0.15


@dataclass
class Operation(ABC):
    node: str
    """The node that is asked."""
    name: str
    """Of the VM, image or backup."""

    NEEDS_VM: ClassVar[bool] = True
    NEEDS_SPACE: ClassVar[bool] = True
    """Whether it may fail in a full pool."""
    NEEDS_POOL: ClassVar[bool] = True
    """Whether it has to fail while a pool of its VM is unmounted."""
    QUEUES: ClassVar[bool] = True
    """Whether it waits for the VM's earlier tasks. Else it is only ever asked for alone."""
    REBOOTS: ClassVar[bool] = False
    """Whether an interruption may leave a running VM booted again."""
    COMMUTES_WITH_WRITES: ClassVar[bool] = False
    """Whether the guest's writes end up in the same place before, during and after it."""
    CREATES: ClassVar[bool] = False
    """Whether it may start a new VM, whose disks a rollback then puts into the trash."""
    MAY_SUCCEED_IN_PART: ClassVar[bool] = False
    """Whether it reports success although trouble has left it :meth:`partly_applied`."""

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        """None: there is nothing to do it to."""
        return cls(*choice.subject)

    @abstractmethod
    def submit(self, node: Node) -> Any:
        """The node's answer, with a task if it goes on."""

    @abstractmethod
    def apply(self, model: Model) -> None:
        """Change *model* as a success does. Raises Refused."""

    def pools(self, model: Model) -> set[tuple[str, str]]:
        """The pools that it may need, each with its node."""
        vm = model.vms.get(self.name)
        if vm is None:
            return set()
        return {(vm.node, pool) for pool in model.pools_of(self.name) | model.image_pools(vm.node)}

    def excuse(self, model: Model) -> str:
        """Why it may fail although :meth:`apply` accepts it; empty: it has to succeed."""
        pools = self.pools(model)
        if pools & model.unmounted:
            return "unmounted"
        if self.NEEDS_SPACE and any(model.is_full(node, {pool}) for node, pool in pools):
            return "full"
        return ""

    def partly_applied(self, model: Model) -> Iterator[Model]:
        """The states between *model* and a success at which a failure may leave it."""
        yield from ()

    def other_successes(self, model: Model) -> Iterator[Model]:
        """What may follow from *model* in place of the state that :meth:`apply` makes."""
        yield from ()

    def aspects(self, model: Model) -> Iterator[str]:
        """What was special about it, so that the tally shows which cases a run has reached."""
        yield from ()

    def copies_one_moment(self) -> bool:
        """Whether it keeps all disks of a running VM as they were between two of the guest's writes."""
        return False

    def note_moments(self, moments: Sequence[Moment]) -> None:  # noqa: B027
        """It has copied one of these. That matters here only if the next check cannot see the copy."""

    def target(self) -> Target | None:
        """The disk or snapshot whose id is looked up when it is submitted."""
        return None

    def may_replace(self, target: Target) -> bool:
        """Whether it may give the name of *target* to another disk or snapshot."""
        return False

    def asks_guest_to_shut_down(self) -> bool:
        """That resumes a paused guest, and cannot be taken back."""
        return False

    def vm(self, model: Model) -> Vm:
        require(self.name in model.vms, "no such VM")
        vm = model.vms[self.name]
        require(not (self.NEEDS_POOL and model.is_unmounted(vm.node, {vm.pool})), "unmounted")
        return vm
