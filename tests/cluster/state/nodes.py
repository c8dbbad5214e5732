"""Nodes in one process that share their state, with real security, sessions and etcd."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from bench.processes import free_port
from novacron.cluster.state.service import ClusterStateService
from novacron.config.dwcp import AssSettings
from novacron.data_directory import DataDirectory
from tests.cluster.cluster import TrustNode


class StateNode:
    """Node *number*. The first makes the authority, and the others join it."""

    def __init__(self, number: int, root: Path, **settings: Any) -> None:
        self.trust = TrustNode(number, root)
        self.id = self.trust.id
        self._settings = settings
        self.service: ClusterStateService
        self._scope = trio.CancelScope()
        self._stopped = trio.Event()
        self._stopped.set()

    async def start(self, nursery: trio.Nursery, *seeds: StateNode) -> None:
        await nursery.start(self._run, seeds)

    async def _run(
        self, seeds: tuple[StateNode, ...], *, task_status: trio.TaskStatus[None]
    ) -> None:
        self._stopped = trio.Event()
        try:
            with trio.CancelScope() as self._scope:
                async with trio.open_nursery() as nursery:
                    await self.trust.start(nursery, *(seed.trust for seed in seeds))
                    directory = DataDirectory(self.trust.directory.root)
                    directory.log.mkdir(exist_ok=True)
                    self.service = ClusterStateService(
                        self.id,
                        self.trust.security,
                        self.trust.network,
                        # Not port 0: etcd binds it much later, when anybody may have got it.
                        AssSettings(port=free_port(), **self._settings),
                        directory,
                        "127.0.0.1",
                    )
                    for method, handler in self.service.handlers.items():
                        self.trust.network.register_handler(method, handler)
                    await self.service.open()
                    nursery.start_soon(self.service.run)
                    task_status.started()
                    try:
                        await trio.sleep_forever()
                    finally:
                        with trio.CancelScope(shield=True):
                            await self.service.close()
                            await self.trust.stop()
        finally:
            # Also after a failure, or the test would hang instead of reporting it.
            self._stopped.set()

    def restart_voter(self) -> None:
        """As a start of the node would."""
        assert self.service._nursery is not None
        self.service._nursery.start_soon(self.service.voter.run)

    async def stop(self) -> None:
        """Harmless when repeated."""
        self._scope.cancel()
        await self._stopped.wait()


@asynccontextmanager
async def state_nodes(root: Path, count: int, **settings: Any) -> AsyncIterator[list[StateNode]]:
    """*count* nodes that know each other."""
    nodes = []
    for number in range(1, count + 1):
        (root / f"n{number}").mkdir()
        nodes.append(StateNode(number, root / f"n{number}", **settings))
    async with trio.open_nursery() as nursery:
        await nodes[0].start(nursery)
        for node in nodes[1:]:
            await node.trust.join(nodes[0].trust)
            await node.start(nursery, nodes[0])
        try:
            yield nodes
        finally:
            with trio.CancelScope(shield=True):
                for node in reversed(nodes):
                    await node.stop()
            nursery.cancel_scope.cancel()
