"""Responses for the models of the ML engine."""

from typing import Annotated, Literal, TypedDict

from novacron.responses.fields import Object


class MlQuality(TypedDict):
    """A model's recent accuracy on this node. Unknown values are null."""

    samples: int
    loss: float | None
    simple_loss: Annotated[float | None, "Prediction error of the best heuristic."]
    coverage: Annotated[float | None, "Fraction of actual values in the 10-90 % forecast."]
    latency_seconds: float | None


class MlVersion(TypedDict):
    """One version of a model."""

    version: Annotated[str, "A version number, or `shipped` for the bundled version."]
    card: Annotated[Object, "Model card: data, licence, date, metrics and sha256."]
    problem: Annotated[str, "Why the model version is unusable; otherwise empty."]


class MlModel(TypedDict):
    """An ML model on a node."""

    name: str
    version: Annotated[str | None, "The ML model version in use; null if none is usable."]
    state: Annotated[
        Literal["active", "drifted", "missing"],
        "Unless the model is active, heuristics are used instead.",
    ]
    why: Annotated[str, "Why the model is not active; otherwise empty."]
    quality: MlQuality
    versions: Annotated[list[MlVersion], "The model's versions, oldest first."]


class MlModelList(TypedDict):
    """The ML models of a node."""

    models: list[MlModel]
