"""The calls by which two sites agree on where a VM runs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, Literal

from pydantic import Field

from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.requests import FullName
from novacron.orchestration.host.task_plans import as_notes
from novacron.orchestration.migration.messages import Lack
from novacron.orchestration.sites.copies.bounds import MAX_MAPPINGS
from novacron.orchestration.sites.copies.messages import PoolName
from novacron.orchestration.sites.recovery.core import MAX_GENERATION, Claim
from novacron.units import VmId

if TYPE_CHECKING:
    from collections.abc import Iterable

    from novacron import responses

MAX_SWITCHED_VMS: Final = 100
"""What one write to the cluster state holds, so that a site takes all VMs of a switch or none."""

SentVmId = Annotated[VmId, Field(pattern=r"^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$")]
Token = Annotated[str, Field(pattern=r"^[0-9a-f-]{1,64}$")]


class Maps(PeerMessage):
    """The receiving site's pools and networks, by the sending site's."""

    pools: dict[PoolName, PoolName] = Field(default_factory=dict, max_length=MAX_MAPPINGS)
    networks: dict[FullName, FullName] = Field(default_factory=dict, max_length=MAX_MAPPINGS)


class Outcome(PeerMessage):
    """What happened to one VM, or would."""

    id: VmId
    name: str
    node: str = ""
    copied_at: float | None = None
    state: Literal["running", "stopped", "passed", "failed", "skipped"]
    why: str = ""
    seconds: float | None = None
    notes: tuple[str, ...] = ()
    lacks: tuple[Lack, ...] | None = None
    """None unless a check has judged the VM's promises. Release 290191266 does not."""

    def noting(self, notes: Iterable[str]) -> Outcome:
        return self.model_copy(update={"notes": (*self.notes, *filter(None, notes))})


def result_of(
    outcomes: Iterable[Outcome], notes: Iterable[str] = (), *, dry_run: bool = False
) -> responses.SiteRecoveryResult:
    ordered = sorted(outcomes, key=lambda one: one.name.lower())
    return {
        "dry_run": dry_run,
        "vms": [
            {
                "id": one.id,
                "name": one.name,
                "node": one.node,
                "copied_at": one.copied_at,
                "state": one.state,
                "why": one.why,
                "seconds": one.seconds,
                "notes": [*one.notes],
            }
            for one in ordered
        ],
        "notes": [*dict.fromkeys(notes)],
        "failed": [f"{one.name}: {one.why}" for one in ordered if one.state == "failed"],
    }


def with_plan(
    result: responses.SiteRecoveryResult, plan: responses.Plan
) -> responses.SiteRecoveryResult:
    return {**result, "notes": [*as_notes(plan), *result["notes"]], "plan": plan}


class Question(PeerMessage):
    known: str = Field("", max_length=64)
    """The digest of the last answer."""


class Claims(PeerMessage):
    digest: str = Field("", max_length=64)
    claims: dict[SentVmId, Claim] = Field(default_factory=dict)
    """Empty if the digest is the known one."""


class OfferedVm(PeerMessage):
    id: SentVmId
    runs: bool
    round: str = Field("", max_length=128)
    """The round that was sent after the guest had stopped. Empty in a check."""


class Offer(PeerMessage):
    token: Token
    vms: tuple[OfferedVm, ...] = Field(min_length=1, max_length=MAX_SWITCHED_VMS)
    generation: int = Field(0, ge=0, le=MAX_GENERATION)
    ends_tests: bool = False
    """Whether a check is that of a real switch, to which a test of the copies gives way."""


class Answer(PeerMessage):
    node: str
    """The id of the node that has answered, and follows the switch."""
    has_ended: bool = True
    progress: str = ""
    error: str = ""
    vms: tuple[Outcome, ...] = ()
    notes: tuple[str, ...] = ()


class Withdrawal(PeerMessage):
    id: SentVmId
    offer: Claim


class WantedVms(PeerMessage):
    digests: tuple[Annotated[str, Field(max_length=64)], ...]
    """The SHA-256 of each VM's id."""


class FoundVms(PeerMessage):
    ids: tuple[SentVmId, ...] = ()


FIND: Final = PeerCall("site.find_vms", WantedVms, FoundVms)
"""Release b6d326f0 lacks it."""
ASK: Final = PeerCall("site.claims", Question, Claims)
ANNOUNCE: Final = PeerCall("site.claims_changed", Empty, Empty)
CHECK: Final = PeerCall("site.switch_check", Offer, Answer)
TAKE: Final = PeerCall("site.switch_take", Offer, Answer)
"""Repeated until it has ended; the token makes it the same offer."""
WITHDRAW: Final = PeerCall("site.switch_withdraw", Withdrawal, Claim)
