"""What a cluster records about each site that it is paired with."""

from __future__ import annotations

from typing import Final, Literal

from novacron.cluster.collections.collection import (
    BOOKKEEPING,
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.security.pki.revocations import MAX_CRL_ENTRIES

DEFAULT_MIN_HISTORY_SECONDS: Final = 86_400

PairingState = Literal["invited", "paired", "revoked"]


class Grants(SharedRecord):
    """What a site allows its partner. The handlers of the granting site enforce it."""

    storage_bytes: int = 0
    """The space that the partner's copies may use, with their history. Zero allows no copy."""
    pools: tuple[str, ...] = ()
    """The pools that may hold them. Empty: only the default pool."""
    networks: tuple[str, ...] = ()
    """The networks that their NICs may join. Empty: none."""
    projects: tuple[str, ...] = ()
    """The granting site's own projects that they may enter. Empty: none."""
    may_start: bool = False
    """Whether the partner may start VMs here, as a switch or a migration does."""
    min_history_seconds: int = DEFAULT_MIN_HISTORY_SECONDS
    """How far back the copies reach at least. Within that time no later round removes one."""

    @property
    def admits_returns(self) -> bool:
        """Whether the partner can switch a VM back, which needs a copy here and a start."""
        return bool(self.storage_bytes and self.may_start)


class PartnerTrust(SharedRecord):
    """Which certificates are those of the partner's nodes."""

    roots: tuple[str, ...] = ()
    """Its CAs, in PEM."""
    roots_number: int = 0
    is_external: bool = False
    """Whether its certificates come from a CA outside NovaCron, which signs no list of CAs."""
    revoked: tuple[str, ...] = ()
    """The serials that it has revoked."""
    revoked_number: int = 0

    def merged(self, news: PartnerTrust) -> PartnerTrust:
        """Keep the newer CAs, and both revocations: a list may lack what an earlier one had."""
        changes: dict[str, object] = {}
        if news.roots_number > self.roots_number:
            changes |= {"roots": news.roots, "roots_number": news.roots_number}
        if news.revoked_number > self.revoked_number:
            revoked = tuple(dict.fromkeys((*news.revoked, *self.revoked)))[:MAX_CRL_ENTRIES]
            changes |= {"revoked": revoked, "revoked_number": news.revoked_number}
        return self.model_copy(update=changes) if changes else self


class Pairing(SharedRecord):
    name: str
    """This cluster's name for the partner, and the record's key. It never changes."""
    id: str
    """Never changes either. The partner has another id for its side of the pairing."""
    wire_id: str = ""
    """Names the pairing in handshakes. It is the same on both sides, and new after pairing again."""
    state: PairingState = "paired"
    grants: Grants = Grants()
    """What the partner may do here."""
    addresses: tuple[str, ...] = ()
    """Where this cluster's nodes dial the partner. Only its own administrators set them."""
    listens: bool = False
    """Whether this cluster's nodes accept the partner's connections."""
    trust: PartnerTrust = PartnerTrust()
    token_hash: str = ""
    token_expires_at: float = 0.0
    created_at: float = 0.0
    paired_at: float = 0.0
    revoked_at: float = 0.0


def _restore(restore: Restore, name: str, pairing: Pairing) -> Decision:
    if pairing.state == "paired":
        return Decision(pairing, Note(f"the pairing with site {name}, and its grants"))
    if pairing.state == "revoked":
        return Decision(pairing)
    # Copies may name a site that was paired before, so its record stays.
    revoked = pairing.model_copy(update={"state": "revoked"}) if pairing.paired_at else None
    why = f"the invitation of site {name}: its token may have been used or withdrawn since"
    return Decision(revoked, skipped=(why,))


PAIRINGS: Final = Collection("sites", Pairing, Saved(_restore))


class PastAuthorities(SharedRecord):
    """A list of this cluster's CAs that ended a rotation, for a partner that has missed it."""

    bundle: str


PAST_AUTHORITIES: Final = Collection("site-authorities", PastAuthorities, BOOKKEEPING)
"""By the list's number."""
