"""What a site records about the copies that it holds."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pydantic import Field

from novacron.cluster.collections.collection import TRANSIENT, Collection, SharedRecord
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.units import VmId


def copy_key(pairing: str, vm_id: VmId) -> str:
    """Return the key of a VM's copy. With the pairing, so that no partner can name another's."""
    return f"{pairing}/{vm_id}"


class Policy(SharedRecord):
    """The part of a protection that the other site must know."""

    every_seconds: int
    keep_seconds: int
    pool_map: dict[str, str] = Field(default_factory=dict)
    """The receiver's pool for each of the sender's. Others go where the receiver chooses."""
    network_map: dict[str, str] = Field(default_factory=dict)
    """The receiver's network for each of the sender's. Others keep their name."""


class Ending(SharedRecord):
    """Why a site sends no more rounds of a VM, as it has said."""

    reason: str = ""
    """``deleted``, ``unprotected`` or ``moved``. Release b6d326f0 gives none."""
    generation: int = 0
    site_name: str = ""
    """The sender's name for the site that the VM has moved to."""
    authorities: tuple[str, ...] = ()
    """The fingerprints of that site's CAs, by which this site recognises it."""


class Copy(SharedRecord):
    """The copy of a partner's VM. The key is :func:`copy_key`; only its holder has the rounds."""

    pairing: str
    vm_id: VmId
    name: str
    """The VM's full name at the other site, which means nothing here."""
    tags: tuple[str, ...] = ()
    holder: str
    """The id of the node that stores it."""
    holder_name: str
    pool: str
    project: str = DEFAULT_PROJECT
    """The VM's project at its first round. Only copies of one project share blocks."""
    policy: Policy
    size_bytes: int = 0
    memory_bytes: int = 0
    cpus: int = 0
    runs: bool = False
    """What the VM needs, and whether a promotion would start it, as of the latest offer."""
    networks: dict[str, str] = Field(default_factory=dict)
    """The sender's network for each NIC, by the NIC's id."""
    other_holders: tuple[str, ...] = ()
    """The fingerprints of the CAs of the other sites at which the sender protects the VM."""
    generation: int = 0
    """The greatest ``Primary.generation`` that a round has stated."""
    owner_generation: int = 0
    """The greatest ``Vm.generation`` within that. A former owner's rounds are refused."""
    created_at: float
    """Like all times here that do not say otherwise, by this site's clock."""
    locked: str = ""
    """Why it takes no round and loses none, such as "the VM was promoted here"."""
    ended_at: float | None = None
    """When the other site stopped protecting the VM. The rounds then expire one by one."""
    ending: Ending = Ending()
    """Counts only while :attr:`ended_at` is set."""
    discarded: bool = False
    """Whether it only waits for its holder to delete the files; see :func:`live_copies`."""
    rounds: int = 0
    oldest_at: float | None = None
    latest_round: str = ""
    latest_at: float | None = None
    """The point in time that the latest round holds."""
    used_bytes: int = 0
    clock_offset_seconds: float = 0.0
    """How far the other site's clock was ahead at the latest round."""
    error: str = ""
    """Why the last round was refused or failed here."""

    @property
    def key(self) -> str:
        return copy_key(self.pairing, self.vm_id)

    @property
    def end_reason(self) -> str:
        """:attr:`Ending.reason`, or empty if the copy has not ended."""
        return "" if self.ended_at is None else self.ending.reason

    @property
    def place(self) -> str:
        return f"{self.holder}/{self.pool}"


def live_copies(copies: Mapping[str, Copy], pairing: str = "") -> list[Copy]:
    """Return the copies that have not been discarded, of one *pairing* or of all."""
    return [one for one in copies.values() if not one.discarded and pairing in ("", one.pairing)]


class StorageUse(SharedRecord):
    """What a partner's copies take, in bytes by :attr:`Copy.place`. The key is the pairing's id."""

    used: dict[str, int] = Field(default_factory=dict)
    claimed: dict[str, int] = Field(default_factory=dict)
    """What the places that are receiving a round may grow to."""


# Each holder restores its own. An earlier record would have it delete a later copy.
COPIES: Final = Collection("site-copies", Copy, TRANSIENT)
STORAGE_USE: Final = Collection("site-storage", StorageUse, TRANSIENT)
