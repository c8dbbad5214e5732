"""The models of the ML engine."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer, Object


class MlQuality(Answer):
    """How a model did on this node lately; null: not known."""

    samples: int
    loss: float | None
    simple_loss: float | None = Field(
        description="The loss of the best simple rule, on the same samples."
    )
    coverage: float | None = Field(description="Share of them within the band from 10 to 90 %.")
    latency_seconds: float | None


class MlVersion(Answer):
    """One version of a model."""

    version: str = Field(description="A number, or shipped.")
    card: Object = Field(description="Its data, licence, date, figures and sha256.")
    problem: str = Field(description="Why it cannot be used; else empty.")


class MlModel(Answer):
    """A model of a node."""

    name: str
    version: str | None = Field(description="The one in use; null: none is sound.")
    state: Literal["active", "drifted", "missing"] = Field(
        description="Unless it is active, simple rules stand in."
    )
    why: str = Field(description="What is wrong; else empty.")
    quality: MlQuality
    versions: list[MlVersion] = Field(description="The oldest first.")


class MlModelList(Answer):
    """The models of a node."""

    models: list[MlModel]
