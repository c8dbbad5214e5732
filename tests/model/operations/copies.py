"""Cloning VMs, and copying them through exports and backups."""

from __future__ import annotations

import json
import tempfile
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Self

import trio
import trio_websocket

from tests.model.disk_bytes import Reader
from tests.model.model import Model, State, Vm
from tests.model.mounts import NODES
from tests.model.nodes import ApiError, Node
from tests.model.operations.operation import MOST_VMS, Choice, Operation, require
from tests.vm.backups.repositories import shell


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
        if self.snapshot:
            clone.return_to(vm.snapshots[self.snapshot])
        clone.state.ram = 0 if self.start else None


@dataclass
class Export(Operation):
    vm_then: Vm = field(repr=False)
    archives: list[tuple[bytes | str, Vm]] = field(repr=False)

    QUEUES = False

    @classmethod
    def choose(cls, choice: Choice) -> Self:
        vm = choice.vm
        then = Vm(vm.node, vm.pool, vm.state.cold(), vm.restart, vm.protect)
        return cls(*choice.subject, then, choice.archives)

    def submit(self, node: Node) -> Any:
        try:
            archive = trio.run(self._download, node)
        except trio_websocket.ConnectionRejected as exc:
            raise ApiError(json.loads(exc.body)) from exc
        except (trio_websocket.HandshakeError, trio_websocket.ConnectionClosed) as exc:
            raise ConnectionError(repr(exc)) from exc
        self.archives.append((archive, self.vm_then))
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


@dataclass
class BackUp(Export):
    def submit(self, node: Node) -> Any:
        vault = Path(node.get("backup-targets")["targets"][0]["location"])
        started = node.call("POST", f"vms/{self.name}/backups", {"target": "vault"})
        if (task := node.ended(started["task"]))["state"] == "done":
            id = task["result"]["backup"]["id"]
            self._check_disks(vault, id)
            self.archives.append((id, self.vm_then))
        return started

    def _check_disks(self, vault: Path, id: str) -> None:
        """Few backups are restored later, so read each one now, without the product."""
        dump = "restic dump --no-lock --path /{0} latest /{0}".format
        with tempfile.TemporaryDirectory() as folder:
            stored = {}
            for disk, files in json.loads(shell(vault, dump(f"{id}.json")))["disks"].items():
                shell(vault, "\n".join(f"{dump(file)} >{file}" for file in files), Path(folder))
                stored[disk] = Reader(Path).content(Path(folder, files[-1]))
        expected = {name: disk.content for name, disk in self.vm_then.state.disks.items()}
        assert stored == expected, f"the backup has {stored}, not {expected}"


@dataclass
class Import(Operation):
    pool: str
    archive: bytes | str = field(repr=False)
    """An export, or the id of a backup."""
    exported: Vm = field(repr=False)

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
        if isinstance(self.archive, str):
            request = {"source": self.archive, "name": self.name, "pool": self.pool}
            return node.call("POST", "backup-targets/vault/restore", request)
        return node.call("PUT", f"vms/import?name={self.name}&pool={self.pool}", self.archive)

    def apply(self, model: Model) -> None:
        require(not model.is_unmounted(self.node, {self.pool}), "unmounted")
        then = self.exported
        disks = {name: replace(disk, pool=self.pool) for name, disk in then.state.disks.items()}
        state = State(disks, then.state.variables, then.state.iso)
        model.vms[self.name] = Vm(self.node, self.pool, state, then.restart, then.protect)

    def pools(self, model: Model) -> set[tuple[str, str]]:
        return {(self.node, pool) for pool in {self.pool} | model.image_pools(self.node)}
