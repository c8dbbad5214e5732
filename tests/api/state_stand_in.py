"""Stands in for the component of the shared state."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from novacron.cluster.state.errors import VoterRefusedError
from tests.api.stand_ins import IdentityStandIn


class StateStandIn:
    uses_external_etcd = False
    available = True
    is_standalone = True
    confirmed_removal = ""

    async def confirm_removal(self, node_id: str) -> None:
        self.confirmed_removal = node_id

    service: Any = None
    """A real one, for the tests that need it."""

    async def backups(self) -> Any:
        return self.service.backups

    async def recover(self, *, others_stay_off: bool, start_over: bool) -> Mapping[str, Any]:
        if not others_stay_off:
            raise VoterRefusedError("this node does not go on alone yet")
        return await self.describe()

    async def describe(self) -> Mapping[str, Any]:
        voter = {
            "node_id": IdentityStandIn.node_id,
            "name": "node-a",
            "role": "voter",
            "leads": True,
            "state": "serves",
            "version": "3.4.23",
        }
        other = {"node_id": "1" * 36, "name": "node-b", "cannot_vote": "etcd is not installed"}
        return {
            "mode": "raft",
            "why": "etcd keeps the state on 1 of 2 nodes",
            "leader": "node-a",
            "voters": [voter],
            "others": [other],
            "loss": "without node-a nothing can be decided until it is back",
            "next": "",
        }
