"""The protections of this site's VMs, and how far each copy has come."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from pydantic import Field

from novacron.cluster.collections.collection import (
    BOOKKEEPING,
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.sites.copies.bounds import MAX_KEEP_SECONDS
from novacron.orchestration.sites.copies.records import Policy
from novacron.parsing.project_names import project_of
from novacron.units import VmId

RETURN_PREFIX: Final = "return-"
"""Begins the name of a protection that a site makes by itself, for the VMs that have come to it."""


class Protection(SharedRecord):
    """Which VMs are copied to a site, and how. The key is :func:`protection_key`."""

    name: str
    pairing: str
    vms: dict[VmId, str] = Field(default_factory=dict)
    """The name that each VM had, by id."""
    tags: tuple[str, ...] = ()
    """Also covers the VMs that have one of these, now or later."""
    project: str = ""
    """The only project in which the tags count; empty for all."""
    policy: Policy
    limit_bits_per_second: int = 0
    """For all its VMs on all nodes together; 0 for no limit."""
    created_at: float
    managed_by: str | None = None
    """The name of the apply file that created it."""

    @property
    def key(self) -> str:
        return protection_key(self.pairing, self.name)

    def covers(self, vm_id: VmId, vm_name: str, tags: Iterable[str]) -> bool:
        if vm_id in self.vms:
            return True
        return self.project in ("", project_of(vm_name)) and any(tag in self.tags for tag in tags)


def protection_key(pairing: str, name: str) -> str:
    return f"{pairing}/{name}"


def protections_of(
    protections: Iterable[Protection], vm_id: VmId, vm_name: str, tags: Iterable[str]
) -> dict[str, Protection]:
    """Return the protection that applies to a VM, by pairing.

    One that names the VM wins over one that has its tag, and then the shorter interval.
    """
    tags = tuple(tags)
    covering = [one for one in protections if one.covers(vm_id, vm_name, tags)]
    covering.sort(key=lambda one: (vm_id not in one.vms, one.policy.every_seconds, one.name))
    return {one.pairing: one for one in reversed(covering)}


class Confirmation(SharedRecord):
    """What came of asking the other site about a copy."""

    round: str = ""
    """The latest round at that time."""
    fault: str = ""
    """Why the copy cannot be relied on."""
    missing_grant: str = ""
    lacks_grant: bool = False
    """Whether that is a fault, and not only a warning."""


class Progress(SharedRecord):
    """The state of a VM's copy, as the VM's node knows it. The key is ``copy_key``.

    It is in the cluster state, so that the VM's next node and every status have it.
    """

    pairing: str
    vm_id: VmId
    name: str
    node: str
    """The id of the node that wrote it."""
    since: float
    """When the VM was first seen to be protected. All times are by that node's clock."""
    copied_at: float | None = None
    """The point in time that the latest complete round holds."""
    round: str = ""
    """That round's id."""
    began_at: float = 0.0
    """When that round began."""
    requested_at: float = 0.0
    """A round is due at once, until one that began at this time or later is complete."""
    pairings: tuple[str, ...] = ()
    """The other sites at which the VM is protected."""
    confirmation: Confirmation = Confirmation()
    holder_name: str = ""
    shortage: str = ""
    """Why the other site could then not have started all the VMs that are protected there."""
    sent_bytes: int = 0
    round_seconds: float = 0.0
    change_bytes_per_second: float | None = None
    """What the VM's changes take on the link, averaged over its recent rounds."""
    link_bytes_per_second: float | None = None
    """What the link from that node was predicted to carry."""
    clock_offset_seconds: float = 0.0
    """How far the other site's clock was ahead."""
    error: str = ""
    """Why the last round failed."""
    failed_at: float | None = None
    sending_for: str = ""
    """The key of the protection whose limit a round is using now."""
    read_bytes: int = 0
    total_bytes: int = 0
    """How far that round has come."""

    @property
    def confirmed(self) -> Confirmation:
        """The confirmation, unless a node of release b6d326f0 has sent a round since."""
        return self.confirmation if self.confirmation.round == self.round else Confirmation()


def _restore(restore: Restore, key: str, protection: Protection) -> Decision:
    """The protection returns with the longest history, so that it shortens that of no copy.

    Leaving it out would delete more: the copies of VMs without a protection expire. It does not
    return for a VM or tag that another has since got, whose settings it might displace.
    """
    pairings = (*restore.live(PAIRINGS).values(), *restore.saved(PAIRINGS).values())
    site = next((one.name for one in pairings if one.id == protection.pairing), "SITE")
    policy = protection.policy.model_copy(update={"keep_seconds": MAX_KEEP_SECONDS})
    others = [
        one for one in restore.live(PROTECTIONS).values() if one.pairing == protection.pairing
    ]
    taken_ids = {id for one in others for id in one.vms}
    taken_tags = {tag for one in others if one.project == protection.project for tag in one.tags}
    vms = {id: name for id, name in protection.vms.items() if id not in taken_ids}
    tags = tuple(tag for tag in protection.tags if tag not in taken_tags)
    taken = [f"VM {name}" for id, name in protection.vms.items() if id in taken_ids]
    taken += (f"tag {tag}" for tag in protection.tags if tag in taken_tags)
    skipped = tuple(
        f"{one} in protection {protection.name} at site {site}: another protection has it now"
        for one in taken
    )
    if taken and not (vms or tags):
        return Decision(None, skipped=skipped)
    return Decision(
        protection.model_copy(update={"policy": policy, "vms": vms, "tags": tags}),
        Note(
            f"protection {protection.name} at site {site}, which sends rounds again, and keeps their history for {MAX_KEEP_SECONDS // 86_400} days until you shorten it",
            f"novacron site protect --name {protection.name} --to {site} --keep {protection.policy.keep_seconds}s",
        ),
        skipped,
    )


PROTECTIONS: Final = Collection("site-protections", Protection, Saved(_restore))
PROGRESS: Final = Collection("site-progress", Progress, BOOKKEEPING)
