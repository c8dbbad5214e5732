"""Real transfers from node a of a pair to node b."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.dwcp.amst.transfers.options import TransferOptions
from novacron.dwcp.amst.transfers.transfers import Transfers
from tests.api.nodes import Pair

SLOW_BPS = 8_000
"""At this rate a file of :meth:`Sender.file` takes minutes."""


def request(**changes: Any) -> dict[str, Any]:
    body = {"direction": "send", "node": "b", "paths": ["/srv/a"], "path": "in/"}
    return {name: value for name, value in (body | changes).items() if value is not ...}


class Sender:
    """Node a, with a note of what its API passes to the transport."""

    def __init__(self, pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
        self.node = pair.a
        self.inside = pair.a.directory.root / "transfers"
        """The directory that the node's configuration gives to transfers."""
        self.outside = pair.a.directory.root.with_name("outside")
        self.requests: list[tuple[str, str, TransferOptions, bool]] = []
        """Direction, node, options, and whether the files may be anywhere."""
        for direction in ("send", "receive"):
            monkeypatch.setattr(Transfers, direction, self._noting(direction))

    def _noting(self, direction: str) -> Any:
        start = getattr(Transfers, direction)

        async def noted(transfers: Transfers, node: str, options: Any, *, anywhere: bool) -> Any:
            self.requests.append((direction, node, options, anywhere))
            return await start(transfers, node, options, anywhere=anywhere)

        return noted

    def file(self, path: Path | str, size: int = 4 * 2**20) -> str:
        """Create a file at *path*, by default relative to :attr:`inside`."""
        path = self.inside / path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(size))
        return str(path)

    async def moving(self, name: str, **fields: Any) -> str:
        """Start a transfer that outlasts the test, and return its id."""
        return await self._start(self.file(name), limit_bps=SLOW_BPS, **fields)

    async def done(self, name: str, **fields: Any) -> str:
        id = await self._start(self.file(name, 10), **fields)
        while (found := await self.node.get(f"/transfers/{id}"))["finished_at"] is None:
            await trio.sleep(0.02)
        assert found["state"] == "done", found
        return id

    async def _start(self, path: str, **fields: Any) -> str:
        async with self.node.client() as client:
            response = await client.post("/transfers", json=request(paths=[path], **fields))
        assert response.status_code == 201, response.text
        self.requests.pop()
        return response.json()["id"]
