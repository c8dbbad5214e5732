"""Response records for the models of the ML engine."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Object, Response


class MlQuality(Response):
    """A model's recent accuracy on this node. Unknown values are null."""

    samples: int
    loss: float | None
    simple_loss: float | None = Field(description="Prediction error of the best heuristic.")
    coverage: float | None = Field(description="Fraction of actual values in the 10-90 % forecast.")
    latency_seconds: float | None


class MlVersion(Response):
    """One version of a model."""

    version: str = Field(description="A version number, or `shipped` for the bundled version.")
    card: Object = Field(description="Model card: data, licence, date, metrics and sha256.")
    problem: str = Field(description="Why the model version is unusable; otherwise empty.")


class MlModel(Response):
    """An ML model on a node."""

    name: str
    version: str | None = Field(description="The ML model version in use; null if none is usable.")
    state: Literal["active", "drifted", "missing"] = Field(
        description="Unless the model is active, heuristics are used instead."
    )
    why: str = Field(description="Why the model is not active; otherwise empty.")
    quality: MlQuality
    versions: list[MlVersion] = Field(description="The model's versions, oldest first.")


class MlModelList(Response):
    """The ML models of a node."""

    models: list[MlModel]
