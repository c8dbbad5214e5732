"""Operations on the models of the ML engine."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.errors import ForbiddenError
from novacron.api.operations.operation import Group, closed, operation
from novacron.orchestration.scheduler.component import Scheduling
from novacron.security import Role

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.ml.serving import ServedModel


class Models(Group):
    orchestrated = True

    @operation("ml.list", "GET /models", action="ml.read")
    @closed()
    async def list_models(self, caller: Caller, request: requests.Nothing) -> responses.MlModelList:
        """List this node's ML models and their versions."""
        engine = await (await self._use(Scheduling)).predictor.engine()
        return {"models": [await served.view() for served in engine.models]}

    @operation("ml.read", "GET /models/{model}")
    @closed()
    async def read(self, caller: Caller, request: requests.OfModelVersion) -> responses.MlModel:
        """Get one ML model: its accuracy on this node, and the model cards of one or all versions."""
        return await (await self._find_ml_model(request)).view(request.version)

    @operation("ml.train", "POST /models/{model}/train")
    @closed()
    async def train(self, caller: Caller, request: requests.TrainModel) -> responses.TaskStarted:
        """Train a new model version on the first 80 % of the data and evaluate it on the rest."""
        if request.traces and not caller.principal.role.allows(Role.ADMIN):
            raise ForbiddenError(
                "training from traces is not allowed",
                why="reading files on the node requires the admin role",
                remedy="omit --traces to train on the node's own links",
            )
        return self._task_response(
            await (await self._use(Scheduling)).predictor.train(request.model_dump(), str(caller))
        )

    @operation("ml.promote", "POST /models/{model}/promote")
    @closed()
    async def promote(self, caller: Caller, request: requests.OfModelVersion) -> responses.MlModel:
        """Activate a model version, by default the newest, if it passes a test prediction."""
        served = await self._find_ml_model(request)
        await served.promote(request.version)
        return await served.view()

    @operation("ml.rollback", "POST /models/{model}/rollback", action="ml.promote")
    @closed()
    async def rollback(self, caller: Caller, request: requests.OfModel) -> responses.MlModel:
        """Roll a model back to the version that was active before the last promotion."""
        served = await self._find_ml_model(request)
        await served.rollback()
        return await served.view()

    async def _find_ml_model(self, request: requests.OfModel) -> ServedModel:
        return (await (await self._use(Scheduling)).predictor.engine()).model_named(request.model)
