"""Answer records about links. Rates are bytes a second on the wire."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer


class RateBand(Answer):
    """The mean rate of the next 30 s under load; within the band four times out of five."""

    low_bps: float = Field(description="10 % quantile: what promises are made on.")
    median_bps: float = Field(description="What plans are made on.")
    high_bps: float = Field(description="90 % quantile.")


class LinkSample(Answer):
    """A second in which the link was full."""

    at: int = Field(description="Seconds since the epoch.")
    rate_bps: float = Field(description="Bytes that were acknowledged.")
    low_bps: float | None = Field(description="10 % quantile, as predicted a second before.")
    high_bps: float | None = Field(description="90 % quantile, likewise.")


class LinkFlow(Answer):
    """Something that this node sends on the link."""

    kind: Literal["transfer", "move"] = Field(description="Files, or a virtual machine.")
    name: str = Field(description="The transfer's id, or the machine's name.")
    rate_bps: float = Field(description="Over the last five seconds.")
    held_bps: int = Field(description="Its limit for the sake of deadlines and floors; 0: none.")
    floor_bps: int = Field(description="What others leave to it; 0: no floor.")
    deadline_at: float | None = Field(description="Seconds since the epoch.")


class PredictedLink(Answer):
    """The way from this node to another."""

    peer: str = Field(description="The other node's id.")
    name: str = Field(description="Its name, or the beginning of its id.")
    state: Literal["full", "sending", "idle"] = Field(
        description="full: the link was the limit in the last second; sending: the sender was."
    )
    rate_bps: float = Field(description="Bytes sent and acknowledged in the last second.")
    measured_at: int | None = Field(description="When it was last full; seconds since the epoch.")
    band: RateBand | None = Field(description="Null until it has been full.")
    expert: str | None = Field(description="What predicts it.")
    why: str = Field(description="Why that one, or why none.")
    flows: list[LinkFlow] = Field(description="Empty for a token that is narrowed.")
    history: list[LinkSample] = Field(description="The oldest first.")


class LinkList(Answer):
    """Links that are open or have been full."""

    links: list[PredictedLink] = Field(description="By name.")
