"""Response records for network links. Rates are bytes per second on the wire."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Response


class RateBand(Response):
    """Predicted mean rate under load for the next 30 s, as an 80 % prediction interval."""

    low_bps: float = Field(description="10 % quantile of the predicted link rate, for guarantees.")
    median_bps: float = Field(description="Median of the predicted link rate, used for planning.")
    high_bps: float = Field(description="90 % quantile of the predicted link rate.")


class LinkSample(Response):
    """A one-second sample taken while the link was saturated."""

    at: int = Field(description="Time of the sample, in seconds since the epoch.")
    rate_bps: float = Field(description="Bytes per second that the peer acknowledged on the link.")
    low_bps: float | None = Field(description="10 % quantile of the rate predicted 1 s before.")
    high_bps: float | None = Field(description="90 % quantile of the rate predicted 1 s before.")


class LinkFlow(Response):
    """A transfer or migration that this node is sending over the link."""

    kind: Literal["transfer", "move"] = Field(description="transfer: files. move: a VM migration.")
    name: str = Field(description="The transfer's id, or the VM's name.")
    rate_bps: float = Field(description="The flow's bytes per second over the last five seconds.")
    held_bps: int = Field(description="Limit imposed for deadlines and minimum rates; 0: none.")
    floor_bps: int = Field(description="Minimum rate reserved for this flow; 0 if none.")
    deadline_at: float | None = Field(description="The flow's deadline, in epoch seconds.")


class PredictedLink(Response):
    """The network link from this node to a peer."""

    peer: str = Field(description="The peer's node id.")
    name: str = Field(description="The peer's name, or a prefix of its id.")
    state: Literal["full", "sending", "idle"] = Field(
        description="The bottleneck in the last second. full: the link. sending: the sender."
    )
    rate_bps: float = Field(description="Bytes sent and acknowledged in the last second.")
    measured_at: int | None = Field(description="When the link was last saturated; epoch seconds.")
    band: RateBand | None = Field(description="Predicted link rate; null until it saturates.")
    expert: str | None = Field(description="The bandwidth predictor in use for this link.")
    why: str = Field(description="Why this predictor was chosen, or why there is none.")
    flows: list[LinkFlow] = Field(description="Link's active flows; empty for a restricted token.")
    history: list[LinkSample] = Field(description="The link's rate samples, oldest first.")


class LinkList(Response):
    """Links that are open or were saturated in the past."""

    links: list[PredictedLink] = Field(description="Network links to peers, sorted by name.")
