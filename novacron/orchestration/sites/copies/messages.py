"""The calls about copies: from another site, whose every field is bounded, and within this one."""

from __future__ import annotations

from typing import Annotated, Final

from pydantic import Field, field_validator

from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.requests import FullName, Name
from novacron.orchestration.networks.requests import CreateNetwork
from novacron.orchestration.sites.copies.bounds import (
    MAX_EVERY_SECONDS,
    MAX_KEEP_SECONDS,
    MAX_MAPPINGS,
    POOL_PATTERN,
)
from novacron.orchestration.sites.copies.records import Policy
from novacron.orchestration.sites.pairing.messages import MAX_ROOTS
from novacron.units import VmId
from novacron.vm.settings import TAG_PATTERN

VM_ID_BYTES: Final = 36
MAX_TEXT_CHARACTERS: Final = 2000
MAX_OTHER_HOLDERS: Final = 32
ROUND_SERVICE: Final = "site.round"
"""The stream of a round. It begins with the id of a VM that has just been offered."""

SentVmId = Annotated[VmId, Field(pattern=r"^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$")]
Tag = Annotated[str, Field(pattern=TAG_PATTERN)]
PoolName = Annotated[str, Field(pattern=POOL_PATTERN)]
Generation = Annotated[int, Field(ge=0, lt=2**52)]
Seconds = Annotated[float, Field(ge=0, lt=2**37)]
"""Since the epoch."""
Size = Annotated[int, Field(ge=0, lt=2**63)]
Text = Annotated[str, Field(max_length=MAX_TEXT_CHARACTERS)]
Word = Annotated[str, Field(max_length=128)]


class OfferedPolicy(PeerMessage):
    every_seconds: int = Field(ge=1, le=MAX_EVERY_SECONDS)
    keep_seconds: int = Field(ge=0, le=MAX_KEEP_SECONDS)
    pool_map: dict[PoolName, PoolName] = Field(default_factory=dict, max_length=MAX_MAPPINGS)
    network_map: dict[FullName, FullName] = Field(default_factory=dict, max_length=MAX_MAPPINGS)

    @classmethod
    def of(cls, policy: Policy) -> OfferedPolicy:
        return cls.model_validate(policy.model_dump())

    def stored(self) -> Policy:
        return Policy.model_validate(self.model_dump())


class Sender(PeerMessage):
    """On whose authority a node speaks for a VM."""

    generation: Generation = 0
    owner_generation: Generation = 0


class OfCopy(Sender):
    vm_id: SentVmId


class EndNotice(OfCopy):
    """Its fields are those of ``Ending``."""

    reason: Word = ""
    site_name: Annotated[str, Field(pattern=r"^[a-z0-9-]{0,63}$")] = ""
    authorities: tuple[Word, ...] = Field((), max_length=MAX_ROOTS)


class Successor(PeerMessage):
    """A site that claims to have been given a VM, by the fingerprints of its CAs."""

    vm_id: SentVmId
    authorities: tuple[Word, ...] = Field(min_length=1, max_length=MAX_ROOTS)


class Departure(PeerMessage):
    generation: Generation = 0
    """The VM's latest known generation if it has gone to that site, and otherwise 0."""


class Offer(OfCopy):
    name: FullName
    tags: tuple[Tag, ...] = Field((), max_length=32)
    pool: PoolName
    size_bytes: Size = 0
    memory_bytes: Size = 0
    cpus: Size = 0
    runs: bool = False
    networks: dict[Word, Word] = Field(default_factory=dict, max_length=MAX_MAPPINGS)
    other_holders: tuple[Word, ...] = Field((), max_length=MAX_OTHER_HOLDERS)
    policy: OfferedPolicy
    clock: Seconds


class Acceptance(PeerMessage):
    holder: Annotated[str, Field(max_length=128)] = ""
    holder_name: Annotated[str, Field(max_length=255)] = ""
    is_holder: bool = False
    """Whether the node that responds takes the round. If not, the offer goes to the holder."""
    clock: Seconds = 0.0
    primary_generation: Generation | None = None
    """If set, the round is refused: that site has become the VM's primary at this generation."""
    shortage: Text = ""
    """Why the site could not start all the VMs that the sender protects there."""
    missing_grant: Text = ""
    lacks_grant: bool = False


class RoundNotes(Sender):
    """What a round carries beside the VM."""

    running: bool = False
    """Whether the VM is to be started when it changes sites."""
    policy: OfferedPolicy | None = None
    """The maps that apply to this round, which a later offer must not change."""
    networks: tuple[CreateNetwork, ...] = Field((), max_length=MAX_MAPPINGS)

    @field_validator("networks", mode="before")
    @classmethod
    def _drop_later_fields(cls, networks: object) -> object:
        """The other site may run a later release, and a request refuses unknown fields."""
        if not isinstance(networks, list):
            return networks
        known = CreateNetwork.model_fields
        return [
            {key: one[key] for key in one if key in known} if isinstance(one, dict) else one
            for one in networks
        ]


class Proposal(PeerMessage):
    """A protection that is about to be saved, and what its VMs use now."""

    policy: OfferedPolicy
    networks: tuple[FullName, ...] = Field((), max_length=1000)
    projects: tuple[Name, ...] = Field((), max_length=1000)
    new_bytes: Size = 0
    """The size of the disks that have no copy yet."""


class Verdict(PeerMessage):
    warnings: tuple[Text, ...] = Field((), max_length=2100)
    min_history_seconds: Size = 0


class KeptRound(PeerMessage):
    id: Annotated[str, Field(max_length=128)]
    received_at: Seconds
    """By the holder's clock."""
    taken_at: float = Field(allow_inf_nan=False)
    """By the sender's clock."""
    frozen: bool = False
    changed_bytes: Size = 0


class KeptRounds(PeerMessage):
    rounds: tuple[KeptRound, ...] = Field((), max_length=10_000)


class Inquiry(PeerMessage):
    rounds: dict[SentVmId, Word] = Field(max_length=1000)
    """The id of the latest round that the caller has sent of each VM."""


class HolderInquiry(Inquiry):
    pairing: str


class CopyFinding(PeerMessage):
    fault: Text = ""
    """Why the copy could not be checked."""
    round: Word = ""
    """The id of its latest round; empty if there is none, or no copy."""
    has_ended: bool = False
    missing_grant: Text = ""
    lacks_grant: bool = False


class CopyFindings(PeerMessage):
    copies: dict[SentVmId, CopyFinding] = Field(max_length=1000)


class CopyRef(PeerMessage):
    key: str


class PoolRoom(PeerMessage):
    name: str
    holds_copies: bool
    shared: bool = False
    free_bytes: int = 0


class Room(PeerMessage):
    pools: tuple[PoolRoom, ...] = ()


CHECK: Final = PeerCall("site.copy.check", Proposal, Verdict)
OFFER: Final = PeerCall("site.copy.offer", Offer, Acceptance)
END: Final = PeerCall("site.copy.end", EndNotice, Empty)
SUCCESSOR: Final = PeerCall("site.copy.successor", Successor, Departure)
CONFIRM: Final = PeerCall("site.copy.confirm", Inquiry, CopyFindings)
LIST: Final = PeerCall("site.copy.rounds", OfCopy, KeptRounds)

ROOM: Final = PeerCall("copies.room", Empty, Room)
LATEST: Final = PeerCall("copies.latest", HolderInquiry, CopyFindings)
SETTLE: Final = PeerCall("copies.settle", CopyRef, Empty)
ROUNDS: Final = PeerCall("copies.rounds", CopyRef, KeptRounds)
