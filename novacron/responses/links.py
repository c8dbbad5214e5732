"""Responses for network links. Rates are bytes per second on the wire."""

from typing import Annotated, Literal, TypedDict


class RateBand(TypedDict):
    """Predicted mean rate under load for the next 30 s, as an 80 % prediction interval."""

    low_bps: Annotated[float, "10 % quantile of the predicted link rate, for guarantees."]
    median_bps: Annotated[float, "Median of the predicted link rate, used for planning."]
    high_bps: Annotated[float, "90 % quantile of the predicted link rate."]


class LinkSample(TypedDict):
    """A one-second sample taken while the link was saturated."""

    at: Annotated[int, "Time of the sample, in seconds since the epoch."]
    rate_bps: Annotated[float, "Bytes per second that the peer acknowledged on the link."]
    low_bps: Annotated[float | None, "10 % quantile of the rate predicted 1 s before."]
    high_bps: Annotated[float | None, "90 % quantile of the rate predicted 1 s before."]


class LinkFlow(TypedDict):
    """A transfer or migration that this node is sending over the link."""

    kind: Annotated[Literal["transfer", "move"], "transfer: files. move: a VM migration."]
    name: Annotated[str, "The transfer's id, or the VM's name."]
    rate_bps: Annotated[float, "The flow's bytes per second over the last five seconds."]
    held_bps: Annotated[int, "Limit imposed for deadlines and minimum rates; 0: none."]
    floor_bps: Annotated[int, "Minimum rate reserved for this flow; 0 if none."]
    deadline_at: Annotated[float | None, "The flow's deadline, in epoch seconds."]


class PredictedLink(TypedDict):
    """The network link from this node to a peer."""

    peer: Annotated[str, "The peer's node id."]
    name: Annotated[str, "The peer's name, or a prefix of its id."]
    state: Annotated[
        Literal["full", "sending", "idle"],
        "The bottleneck in the last second. full: the link. sending: the sender.",
    ]
    rate_bps: Annotated[float, "Bytes sent and acknowledged in the last second."]
    measured_at: Annotated[int | None, "When the link was last saturated; epoch seconds."]
    band: Annotated[RateBand | None, "Predicted link rate; null until it saturates."]
    expert: Annotated[str | None, "The bandwidth predictor in use for this link."]
    why: Annotated[str, "Why this predictor was chosen, or why there is none."]
    flows: Annotated[list[LinkFlow], "Link's active flows; empty for a restricted token."]
    history: Annotated[list[LinkSample], "The link's rate samples, oldest first."]


class LinkList(TypedDict):
    """Links that are open or were saturated in the past."""

    links: Annotated[list[PredictedLink], "Network links to peers, sorted by name."]
