"""Two nodes in one process that move files to each other: real sessions on loopback, links in memory."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from novacron.api.operations.response_models import Transfer as View
from novacron.config.schema import AmstSettings, DwcpSettings, HdeSettings
from novacron.dwcp.amst.transfers.context import TransferContext
from novacron.dwcp.amst.transfers.options import TransferOptions
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.amst.transfers.transfers import Transfers
from novacron.pacing.retry import RetryPolicy
from tests.dwcp.amst.memory import Faults, MemoryLink, MemoryWire
from tests.listing import matching
from tests.network.authority import Certificates
from tests.network.conftest import Node
from tests.waiting import DEADLINE, until

CHUNK = 65536


def view_of(transfer: Transfer) -> View:
    """The view, checked against what the API promises."""
    return View.model_validate(transfer.view())


class Wires:
    """The one link that two nodes have, made where somebody wants it."""

    def __init__(self, nursery: trio.Nursery, first: str, second: str) -> None:
        self.faults = Faults()
        self.made = 0
        self._nursery = nursery
        self._nodes = first, second
        self._wire: MemoryWire | None = None
        self._links: dict[str, MemoryLink] = {}

    def lose(self, why: str = "the cable was pulled") -> None:
        if self._wire is not None:
            self._wire.lose(why)
            self._wire = None
            self._links = {}

    def link_of(self, node: str) -> MemoryLink:
        if self._wire is None or self._wire.ended:
            self.made += 1
            self._wire = MemoryWire(self._nursery, self.faults)
            first, second = self._wire.links(*self._nodes)
            self._links = {self._nodes[0]: first, self._nodes[1]: second}
        return self._links[node]

    def present(self, node: str) -> MemoryLink | None:
        if self._wire is None or self._wire.ended:
            return None
        return self._links[node]


class OneSide:
    """The registry of links of one node."""

    def __init__(self, wires: Wires, node: str) -> None:
        self._wires = wires
        self._node = node

    async def link_to(self, node: str) -> MemoryLink:
        await trio.lowlevel.checkpoint()
        return self._wires.link_of(self._node)

    def find(self, link_id: bytes) -> MemoryLink | None:
        link = self._wires.present(self._node)
        return link if link is not None and link.link_id == link_id else None


class Side:
    """A node: its network lives on, its transfers may die and come back."""

    def __init__(
        self,
        node: Node,
        data: Path,
        wires: Wires,
        hde: HdeSettings | None = None,
        reserve_bytes: int = 0,
        **settings: Any,
    ) -> None:
        self._reserve_bytes = reserve_bytes
        self.node = node
        self.data = data
        self.files = data / "transfers"
        self.settings = AmstSettings(chunk_bytes=CHUNK, **settings)
        self.hde = hde
        self._wires = wires
        self._scope = trio.CancelScope()
        self._gone = trio.Event()
        self.transfers: Transfers

    @property
    def id(self) -> str:
        return self.node.id

    async def live(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        self._scope, self._gone = trio.CancelScope(), trio.Event()
        settings = DwcpSettings(
            amst=self.settings, hde=self.hde or HdeSettings(dedup="never", codec="off")
        )
        links: Any = OneSide(self._wires, self.id)
        context = TransferContext(
            self.node.network, links, self.data, settings, self._reserve_bytes
        )
        context.retry = RetryPolicy(delay=0.02, max_delay=0.2)
        self.transfers = Transfers(context)
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    await self.transfers.start(nursery)
                    task_status.started()
                    await trio.sleep_forever()
        finally:
            context.blocks.close()  # As the kernel does for a process that dies.
            for method in list(self.node.network._handlers):
                self.node.network.remove_handler(method)
            self._gone.set()

    async def send(
        self, node: str, paths: Any, path: str, anywhere: bool = True, **options: Any
    ) -> Transfer:
        return await self.transfers.send(
            node, self._options(paths, path, **options), anywhere=anywhere
        )

    async def receive(
        self, node: str, paths: Any, path: str, anywhere: bool = False, **options: Any
    ) -> Transfer:
        return await self.transfers.receive(
            node, self._options(paths, path, **options), anywhere=anywhere
        )

    def _options(
        self, paths: Any, path: str, deadline_seconds: float = 0, tenant: str = "", **options: Any
    ) -> TransferOptions:
        """As the operation transfer.start makes them."""
        return TransferOptions(
            [str(each) for each in paths],
            path,
            deadline_at=time.time() + deadline_seconds if deadline_seconds else None,
            tenant=tenant or self.transfers.context.blocks.settings.tenant,
            **options,
        )

    def views(self) -> list[View]:
        return [view_of(transfer) for transfer in self.transfers.registry]

    async def wait_indexed(self) -> None:
        library = self.transfers.context.blocks
        await until(lambda: library.statistics()["files_waiting"] == 0, within=DEADLINE)

    async def die(self) -> None:
        """Without a word, as by kill -9."""
        self._scope.cancel()
        await self._gone.wait()
        self._wires.lose("the node died")

    async def stop(self) -> None:
        await self.transfers.stop()
        self._scope.cancel()
        await self._gone.wait()

    def parts(self) -> list[Path]:
        """What is left of unfinished files."""
        return [path for path in matching(self.files, "**/*.novacron-part") if path.is_file()]

    def journals(self) -> list[Path]:
        return [path for path in matching(self.data, "dwcp/incoming/**/*") if path.is_file()]


class Pair:
    def __init__(self, nursery: trio.Nursery, wires: Wires, a: Side, b: Side) -> None:
        self.nursery = nursery
        self.wires = wires
        self.a = a
        self.b = b

    async def send(self, *paths: Path, to: str = "", **options: Any) -> Transfer:
        return await self.a.send(self.b.id, paths, to or paths[0].name, **options)

    def received(self) -> Transfer:
        """The transfer as the receiver sees it."""
        (found,) = list(self.b.transfers.registry)
        return found

    async def wait_state(self, transfer: Transfer, *states: str) -> None:
        with trio.fail_after(DEADLINE):
            while transfer.state not in states:
                await transfer._changes.park()

    async def wait_moved(self, transfer: Transfer, size: int) -> None:
        await until(lambda: transfer.counters.progress().moved_bytes >= size, within=DEADLINE)

    async def pause(self, transfer: Transfer) -> None:
        """Until nothing is on its way any more."""
        await transfer.control("pause")
        await self.wait_still(transfer)

    async def wait_still(self, transfer: Transfer) -> int:
        """The bytes that were moved, once they stay the same for a while."""
        moved = -1
        while moved != (moved := transfer.counters.progress().moved_bytes):
            await trio.sleep(0.25)
        return moved

    async def revive(self, side: Side) -> None:
        await self.nursery.start(side.live)


@asynccontextmanager
async def pair(
    directory: Path, certificates: Callable[[int], Certificates], **settings: Any
) -> AsyncIterator[Pair]:
    """Two nodes that see each other; all is over after 60 s."""
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await Node(1, certificates(1)).start(nursery)
            second = await Node(2, certificates(2), seeds=(first.address,)).start(nursery)
            await first.wait_session(second)
            await second.wait_session(first)
            wires = Wires(nursery, first.id, second.id)
            sides = []
            for node, name in ((first, "a"), (second, "b")):
                data = directory / name
                data.mkdir(mode=0o700, exist_ok=True)
                sides.append(Side(node, data, wires, **settings))
            found = Pair(nursery, wires, *sides)
            for side in sides:
                await found.revive(side)
            yield found
            for side in sides:
                await side.stop()
            nursery.cancel_scope.cancel()


def random_file(path: Path, size: int) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(os.urandom(size))
    return path


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()
