"""Responses about protections, and about the copies of VMs at other sites."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.fields import ManagedBy, Timestamp
from novacron.responses.plans import Planned

SentCopyState = Literal["ok", "first", "failing", "late", "standby"]
HeldCopyState = Literal["ok", "first", "failing", "late", "ended", "locked"]


class SiteProtection(TypedDict):
    """Which VMs are copied to a site and how, and whether the link keeps up."""

    name: Annotated[str, "Unique among the protections of one site."]
    site: Annotated[str, "The site that holds the copies."]
    vms: Annotated[list[str], "The VMs that it names, also while another site runs them."]
    deleted_vms: Annotated[list[str], "It names these too, in case they are restored."]
    tags: Annotated[list[str], "It also covers the VMs that have one of these."]
    project: Annotated[str | None, "The only project in which the tags count; null for all."]
    every_seconds: Annotated[int, "Seconds between rounds."]
    keep_seconds: Annotated[int, "How far back the history is asked to reach."]
    pool_map: Annotated[dict[str, str], "The other site's pool for each of this site's."]
    network_map: Annotated[dict[str, str], "The other site's network for each of this site's."]
    limit_bits_per_second: Annotated[int, "Rate limit for all its VMs together; 0: no limit."]
    managed_by: ManagedBy
    change_bytes_per_second: Annotated[
        float | None, "What its VMs' changes take on the link; null until that is measured."
    ]
    link_bytes_per_second: Annotated[
        float | None, "The predicted bandwidth; null if nothing has filled the link for an hour."
    ]
    load: Annotated[
        float | None, "Change rate divided by bandwidth or limit, whichever ratio is greater."
    ]
    keeps_up: Annotated[bool | None, "Whether the load is at most 0.9; null if it is unknown."]
    problem: Annotated[str, "Why the interval cannot be kept, and what to do."]
    vms_by_id: NotRequired[Annotated[dict[str, str], "The names of `vms`, by the VMs' ids."]]


class RequestedRound(TypedDict):
    """A round before it is due. It has arrived once the copy's began_at has reached requested_at."""

    name: Annotated[str, "The VM's full name."]
    id: Annotated[str, "The VM's id."]
    requested_at: Annotated[
        float | None, "When the VM's node took the request; null if it did not."
    ]
    why: Annotated[str, "Why the round is not sent."]


class SiteProtected(Planned):
    """A protection that was saved or checked."""

    protection: SiteProtection
    covers: Annotated[list[str], "The VMs to which it applies now."]
    min_history_seconds: Annotated[int, "The least history that the other site keeps."]
    warnings: Annotated[list[str], "What would hinder a round, or a start at the other site."]
    dry_run: Annotated[bool, "Whether nothing was saved."]
    rounds: Annotated[list[RequestedRound], "The rounds that `now` has requested."]


class SiteUnprotected(Planned):
    """What is no longer copied to a site. The copies there expire with their history."""

    site: Annotated[str, "The other site."]
    vms: Annotated[list[str], "The VMs whose rounds end."]
    removed: Annotated[list[str], "The protections that are gone as a whole."]
    dry_run: Annotated[bool, "Whether nothing was saved."]


class SiteSummary(TypedDict):
    """Another site, as this node sees it."""

    name: Annotated[str, "The site's name."]
    state: Annotated[str, "Of the pairing: invited, paired or revoked."]
    reachable: Annotated[bool, "Whether this node reaches it."]
    why: Annotated[str, "Why it is unreachable."]
    clock_offset_seconds: Annotated[float | None, "How far its clock is ahead, if known."]
    used_bytes: Annotated[int, "What its copies take at this site."]
    storage_bytes: Annotated[int, "What they may take."]


class CopyAge(TypedDict):
    """What is known of a copy at both sites."""

    name: Annotated[str, "The VM's full name at its primary site."]
    id: Annotated[str, "The VM's id."]
    site: Annotated[str, "The other site."]
    why: Annotated[str, "Why the state is not ok, and which grant is lacking."]
    every_seconds: Annotated[int, "Seconds between rounds."]
    copied_at: Annotated[
        float | None, "The time that the latest round holds, by this site's clock."
    ]
    age_seconds: Annotated[float | None, "What a disaster would lose; null before the first round."]
    lacks_grant: Annotated[bool, "Whether the receiving site grants projects, but not the VM's."]


class SentCopy(CopyAge):
    """The copy of one of this site's VMs."""

    state: Annotated[
        SentCopyState,
        "first: no round is complete yet. failing: a round failed, or the other site does not confirm the copy. late: older than two intervals and 30 s. standby: the VM runs at another site.",
    ]
    node: Annotated[str, "The VM's node."]
    protection: Annotated[str, "The protection that applies."]
    holder: Annotated[str | None, "The other site's node that holds it."]
    sent_bytes: Annotated[int, "What the latest round took on the link."]
    round_seconds: Annotated[float, "How long it took."]
    change_bytes_per_second: Annotated[float | None, "What the VM's changes take on the link."]
    began_at: Annotated[float | None, "When the latest complete round began."]
    failed_at: Annotated[
        float | None, "When a round last failed; now, if the VM's node is unreachable."
    ]


class HeldCopy(CopyAge):
    """The copy of another site's VM."""

    state: Annotated[
        HeldCopyState,
        "first: no round is complete yet. late: older than two intervals and 30 s. ended: that site sends no more rounds. locked: it neither gains nor loses a round.",
    ]
    tags: Annotated[list[str], "The VM's tags."]
    holder: Annotated[str, "The node that holds it."]
    pool: Annotated[str, "The pool that holds it."]
    rounds: Annotated[int, "How many rounds it has."]
    oldest_at: Annotated[float | None, "When the oldest arrived."]
    used_bytes: Annotated[int, "The space that it takes."]
    expires_at: Annotated[float | None, "When a copy that has ended is deleted."]
    end_reason: Annotated[
        str | None, "Why it has ended, if that site has said so: deleted, unprotected or moved."
    ]


class AwayVm(TypedDict):
    """A VM that another site runs after a switch, promotion or migration."""

    name: Annotated[str, "The full name that it had at this site."]
    id: Annotated[str, "The VM's id."]
    site: Annotated[str, "The site that it went to."]
    networks: Annotated[list[str], "The networks that it joins again when it returns."]
    managed_by: ManagedBy


class SiteOverview(TypedDict):
    """The copies that this site sends and holds."""

    ok: Annotated[
        bool, "False if a copy is late, failing or lacks a grant, or a link cannot keep up."
    ]
    checked_at: Timestamp
    sites: Annotated[list[SiteSummary], "The other sites, by name."]
    protections: Annotated[list[SiteProtection], "This site's protections."]
    sent: Annotated[list[SentCopy], "The copies of this site's VMs."]
    held: Annotated[list[HeldCopy], "The copies of other sites' VMs."]
    away: Annotated[list[AwayVm], "The VMs that have left this site."]
    problems: Annotated[list[str], "What concerns no single copy, such as a clock that differs."]


class SiteRound(TypedDict):
    """A VM at one instant, as a copy holds it."""

    id: Annotated[str, "The round's id."]
    received_at: Annotated[float, "When it was complete, by the clock of the site that holds it."]
    taken_at: Annotated[float, "The instant, by the clock of the site that sent it."]
    frozen: Annotated[bool, "Whether the guest's file systems were frozen for it."]
    changed_bytes: Annotated[int, "How much differs from the round that was sent before it."]


class SiteRoundList(TypedDict):
    """The history of a copy."""

    name: Annotated[str, "The VM's full name at its primary site."]
    id: Annotated[str, "The VM's id."]
    site: Annotated[str, "The other site."]
    held_here: Annotated[bool, "Whether this site holds the copy, or the other one."]
    rounds: Annotated[list[SiteRound], "Oldest first."]


class SiteCopy(TypedDict):
    """The copy of one VM, as the status of sites shows it."""

    sent: Annotated[SentCopy | None, "Null unless this site protects the VM."]
    held: Annotated[HeldCopy | None, "Null unless this site holds the copy."]
