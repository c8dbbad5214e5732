"""Cloning VMs, and copying them through exports."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass, field, replace
from typing import Any, Self

import trio
import trio_websocket

from tests.model.model import Archive, Model, Moment, State, Vm
from tests.model.mounts import NODES
from tests.model.nodes import ApiError, Node
from tests.model.operations.operation import MOST_VMS, Choice, Operation, require


@dataclass
class Clone(Operation):
    clone: str
    snapshot: str | None
    start: bool

    CREATES = True

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        if len(choice.model.vms) >= MOST_VMS:
            return None
        snapshot = choice.random.choice([None, None, *sorted(choice.vm.snapshots)])
        return cls(*choice.subject, f"vm{choice.number}", snapshot, choice.random.random() < 0.3)

    def submit(self, node: Node) -> Any:
        request = {"name": self.clone, "snapshot": self.snapshot, "start": self.start}
        return node.call("POST", f"vms/{self.name}/clone", request)

    def apply(self, model: Model) -> None:
        vm = self.vm(model)
        require(self.snapshot in (None, *vm.snapshots), "no such snapshot")
        clone = model.vms[self.clone] = Vm(vm.node, vm.pool, vm.state.cold(), vm.restart)
        clone.removed_limits = vm.removed_limits
        if self.snapshot:
            clone.return_to(vm.snapshots[self.snapshot])
        if self.start:
            clone.boot()

    def copies_one_moment(self) -> bool:
        return True


@dataclass
class Export(Operation):
    candidates: list[Vm] = field(repr=False)
    archives: list[Archive] = field(repr=False)

    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        vm = choice.vm
        then = Vm(vm.node, vm.pool, vm.state.cold(), vm.restart, vm.protect)
        return cls(*choice.subject, [then], choice.archives)

    def submit(self, node: Node) -> Any:
        try:
            archive = trio.run(self._download, node)
        except trio_websocket.ConnectionRejected as exc:
            raise ApiError(json.loads(exc.body)) from exc
        except (trio_websocket.HandshakeError, trio_websocket.ConnectionClosed) as exc:
            raise ConnectionError(repr(exc)) from exc
        self.archives.append(Archive(archive, self.candidates))
        return {}

    async def _download(self, node: Node) -> bytes:
        url, archive = f"wss://{node.rest}/api/v1/vms/{self.name}/export", b""
        async with trio_websocket.open_websocket_url(
            url, node.tls, extra_headers=list(node.headers.items()), max_message_size=2**21
        ) as stream:
            while isinstance(message := await stream.get_message(), bytes):
                archive += message
        if problem := json.loads(message).get("error"):
            raise ApiError(problem)
        return archive

    def apply(self, model: Model) -> None:
        self.vm(model)

    def copies_one_moment(self) -> bool:
        return True

    def note_moments(self, moments: Sequence[Moment]) -> None:
        [then] = self.candidates
        self.candidates[:] = [
            replace(then, state=replace(then.state, disks=one)) for one in moments
        ]


@dataclass
class Import(Operation):
    pool: str
    archive: bytes = field(repr=False)
    candidates: list[Vm] = field(repr=False)

    NEEDS_VM = False
    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self | None:
        if not choice.archives or len(choice.model.vms) >= MOST_VMS:
            return None
        pick = choice.random.choice
        copies = pick([choice.archives, choice.archives[-1:], choice.archives[-1:]])
        return cls(pick(NODES), f"vm{choice.number}", pick(choice.pools), *pick(copies))

    def submit(self, node: Node) -> Any:
        return node.call("PUT", f"vms/import?name={self.name}&pool={self.pool}", self.archive)

    def apply(self, model: Model) -> None:
        self._add(model, self.candidates[0])

    def other_successes(self, model: Model) -> Iterator[Model]:
        for then in self.candidates[1:]:
            after = deepcopy(model)
            self._add(after, then)
            yield after

    def _add(self, model: Model, then: Vm) -> None:
        require(not model.is_unmounted(self.node, {self.pool}), "unmounted")
        disks = {name: replace(disk, pool=self.pool) for name, disk in then.state.disks.items()}
        state = State(disks, then.state.variables, then.state.iso, then.state.size)
        model.vms[self.name] = Vm(self.node, self.pool, state, then.restart, then.protect)

    def pools(self, model: Model) -> set[tuple[str, str]]:
        return {(self.node, pool) for pool in {self.pool} | model.image_pools(self.node)}
