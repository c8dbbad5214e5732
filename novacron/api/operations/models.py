"""Operations on the models of the ML engine."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from novacron.api.errors import ForbiddenError
from novacron.api.operations.operation import Group, Operation
from novacron.component import JsonObject
from novacron.security import Role

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.ml.serving import Served


class Models(Group):
    async def all(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The models of this node, with their versions."""
        engine = await self._orchestration.learner.engine()
        return {"models": [await served.view() for served in engine.models]}

    async def read(self, caller: Caller, request: requests.OfModelVersion) -> JsonObject:
        """One model: how it does on this node, and the cards of all its versions or of one."""
        return await (await self._served(request)).view(request.version)

    async def train(self, caller: Caller, request: requests.TrainModel) -> JsonObject:
        """Learn a new version from the first four fifths of the data, and judge it on the rest."""
        if request.traces and not caller.principal.role.allows(Role.ADMIN):
            raise ForbiddenError(
                "training from traces is not allowed",
                why="only an admin may have files of the node read",
                remedy="leave out --traces to learn from the node's own links",
            )
        return self._started(
            await self._orchestration.learner.train(request.model_dump(), str(caller))
        )

    async def promote(self, caller: Caller, request: requests.OfModelVersion) -> JsonObject:
        """Use a version from now on, by default the newest, if it passes a test prediction."""
        served = await self._served(request)
        await served.promote(request.version)
        return await served.view()

    async def rollback(self, caller: Caller, request: requests.OfModel) -> JsonObject:
        """Use the version from before the last promotion."""
        served = await self._served(request)
        await served.rollback()
        return await served.view()

    async def _served(self, request: requests.OfModel) -> Served:
        return (await self._orchestration.learner.engine()).model(request.model)

    def table(self) -> tuple[Operation, ...]:
        row = partial(Operation, orchestrated=True)
        shown = partial(row, answer="MlModel")
        one, swap = "/models/{model}", "ml.promote"
        return (
            row("ml.list", "ml.read", "GET", "/models", self.all, answer="MlModelList"),
            shown("ml.read", "ml.read", "GET", one, self.read, "OfModelVersion"),
            row("ml.train", "ml.train", "POST", one + "/train", self.train, "TrainModel"),
            shown(swap, swap, "POST", one + "/promote", self.promote, "OfModelVersion"),
            shown("ml.rollback", swap, "POST", one + "/rollback", self.rollback, "OfModel"),
        )
