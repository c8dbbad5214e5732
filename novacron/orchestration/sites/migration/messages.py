"""The calls that begin a migration between sites. The later ones are those within a cluster."""

from __future__ import annotations

from typing import Final

from pydantic import Field

from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.migration.messages import OfferResponse, Refusal
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.sites.copies.messages import RoundNotes, Text
from novacron.orchestration.sites.recovery.messages import Maps


class SiteOffer(PeerMessage):
    offer: Offer
    """The generation of its VM is the one at which the other site becomes the primary."""
    notes: RoundNotes = Field(default_factory=RoundNotes)
    """Has the definitions of the VM's networks."""
    defaults: Maps = Field(default_factory=Maps)
    """Of the VM's protection. What a returning VM had at the other site goes before them."""
    chosen: Maps = Field(default_factory=Maps)
    """By the operator, which goes before all else."""


class Choice(PeerMessage):
    node: Text
    """The id of the node that suits the VM best, even if it would refuse it."""


class Candidate(PeerMessage):
    pairing: str
    offered: SiteOffer


class Fit(PeerMessage):
    refusal: Refusal | None = None
    affinity: int = 0
    """The node's VMs that the VM is to be near, less those that it is to be away from."""
    free_bytes: int = 0


OFFER: Final = PeerCall("site.migration.offer", SiteOffer, OfferResponse)
CHOOSE: Final = PeerCall("site.migration.choose", SiteOffer, Choice)

FIT: Final = PeerCall("site.migration.fit", Candidate, Fit)
"""Within the receiving site."""
