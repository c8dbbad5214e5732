"""Operations on the state that the nodes of the cluster share."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.errors import NotHereError
from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.cluster.state.component import State


class SharedState(Group):
    @operation("cluster.read", "GET /cluster", answer="ClusterView")
    async def status(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Who keeps the state that the nodes share, who leads, why it is so, and what a lost node would
        mean now."""
        view, trust = await self._state.describe(), self._services.trust
        if trust is not None and trust.available:
            view = {**view, "authority": await trust.describe_authority()}
        return view

    @operation("cluster.recover", "POST /cluster/recover", answer="ClusterView")
    async def recover(self, caller: Caller, request: requests.RecoverCluster) -> JsonObject:
        """Go on with what this node has of the shared state, where most voters are lost for good. Refused
        while another voter runs, and without the word that the others stay off."""
        return await self._state.recover(
            others_stay_off=request.others_stay_off, start_over=request.start_over
        )

    @property
    def _state(self) -> State:
        """Raises NotHereError: it does not serve."""
        state = self._services.state
        if state is None or not state.available:
            raise NotHereError(
                "this node knows nothing of a shared state",
                why="its component state does not serve",
                remedy="`novacron components` says why",
            )
        return state
