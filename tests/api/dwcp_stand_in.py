"""A transport that moves nothing and remembers what it was told."""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import trio

from novacron.config.schema import DwcpSettings
from novacron.data_directory import DataDirectory
from novacron.dwcp.amst.transfers.options import TransferOptions
from novacron.dwcp.amst.transfers.paths import Confinement
from novacron.dwcp.amst.transfers.registry import TransferRegistry
from novacron.dwcp.amst.transfers.store import TransferRecord
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.hde.report import EMPTY_REPORT
from novacron.dwcp.pba.service import BandwidthService

PEER = "7669cb21-1172-4075-8681-64e18d2a00f6"


def transfer_view(id: str, **changes: Any) -> dict[str, Any]:
    """A view as the node sends it; it has the members of a real one, and no others."""
    view: dict[str, Any] = {
        "id": id,
        "direction": "send",
        "role": "sender",
        "peer": PEER,
        "state": "moving",
        "why": "",
        "remedy": "",
        "paths": ["/srv/images/a.qcow2"],
        "destination": "/srv/images/",
        "created_at": 1_700_000_000.0,
        "started_at": 1_700_000_000.5,
        "finished_at": None,
        "files_total": 2,
        "files_done": 1,
        "bytes_total": 4 * 1024**3,
        "bytes_done": 1024**3,
        "bytes_moved": 512 * 1024**2,
        "bytes_zero": 512 * 1024**2,
        "bytes_resent": 0,
        "bytes_deduplicated": 0,
        "wire_bytes": 513 * 1024**2,
        "rate_bps": 256e6,
        "eta_seconds": 12.0,
        "streams": 8,
        "mover": "tcp",
        "protocol": 3,
        "encrypted": True,
        "priority": "normal",
        "limit_bps": 0,
        "deadline_at": None,
        "current": "/srv/images/a.qcow2",
        "errors": [],
        "files_skipped": 0,
        "skipped": [],
    }
    real = TransferStandIn(bytes(16), []).view()
    assert (view | changes).keys() <= real.keys()
    changes["coding"] = changes.get("coding", EMPTY_REPORT).as_json()
    return real | view | changes


class TransferStandIn(Transfer):
    role = "sender"

    def __init__(self, id: bytes, told: list[tuple[Any, ...]], state: str = "waiting") -> None:
        super().__init__(
            Mock(), TransferRecord(id.hex(), PEER, 1_700_000_000.0, TransferOptions([], ""))
        )
        self.state = state
        self._told = told

    async def control(self, action: str, limit_bps: int = 0) -> None:
        await trio.lowlevel.checkpoint()
        self._told.append((action, self.id.hex()))
        if action == "limit":
            self.options = self.options._replace(limit_bps=limit_bps)
        else:
            self.state = {"pause": "paused", "resume": "moving", "cancel": "cancelled"}[action]


class DwcpStandIn:
    name = "dwcp"

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.pba = BandwidthService(DataDirectory(directory), DwcpSettings, list, list)
        self._confinement = Confinement([directory])
        self.calls: list[tuple[Any, ...]] = []
        self.known = [
            TransferStandIn(bytes.fromhex(start + "0" * 28), self.calls, state)
            for start, state in (("ab54", "moving"), ("ab53", "done"))
        ]

    def statistics(self) -> dict[str, Any]:
        return {"mode": {"wanted": "auto"}, "protocol": {"wanted": "auto", "got": "v3", "why": ""}}

    @property
    def transfers(self) -> TransfersStandIn:
        return TransfersStandIn(self)


class TransfersStandIn:
    def __init__(self, dwcp: DwcpStandIn) -> None:
        self._dwcp = dwcp
        self.context = Mock(confinement=dwcp._confinement)
        self.context.blocks.settings.tenant = "default"
        self.registry = TransferRegistry()
        for transfer in dwcp.known:
            self.registry.add(transfer)

    async def send(self, node: str, options: TransferOptions, *, anywhere: bool) -> Transfer:
        return self._start("send", node, options, anywhere)

    async def receive(self, node: str, options: TransferOptions, *, anywhere: bool) -> Transfer:
        return self._start("receive", node, options, anywhere)

    def _start(
        self, direction: str, node: str, options: TransferOptions, anywhere: bool
    ) -> Transfer:
        self._dwcp.calls.append(("start", (direction, node, options, anywhere)))
        transfer = TransferStandIn(secrets.token_bytes(16), self._dwcp.calls)
        transfer.options, transfer.tenant = options, options.tenant
        self._dwcp.known.insert(0, transfer)
        return transfer
