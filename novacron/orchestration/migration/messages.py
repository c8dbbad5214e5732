"""The peer calls of a migration. ``move`` is the migration's id, ``id`` the VM's."""

from __future__ import annotations

from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.migration.offer import Offer
from novacron.units import VmId

# The services of a migration's memory streams; each is followed by a dot and the migration's id.
PAGE_LANES = "vm.pages"
STATE_LANE = "vm.state"
SINGLE_STREAM = "vm.memory"


class Refusal(PeerMessage):
    code: str = ""
    what: str = ""
    why: str = ""
    remedy: str = ""


class CheckResult(PeerMessage):
    part: str
    text: str
    error: Refusal | None = None


class Lack(PeerMessage):
    """Something that was asked for a VM, and that the site which receives it cannot keep."""

    kind: str
    subject: str = ""
    title: str


class OfferResponse(PeerMessage):
    checks: tuple[CheckResult, ...] = ()
    disk_bytes: int = 0
    missing: tuple[str, ...] = ()
    """Ids of the images to send."""
    files: tuple[tuple[str, str], ...] | None = None
    """Pool and name of the snapshot files to send. None if the release cannot receive them."""
    takes_extents: bool = False
    """Whether images and snapshot files may be sent without their holes."""
    competes: bool = False
    """Whether the destination heeds :attr:`TakeRequest.token`. Release 290191266 does not."""
    notes: tuple[str, ...] = ()
    """What another site changes about the VM, such as the published ports that it drops."""
    lacks: tuple[Lack, ...] | None = None
    """None unless another site has judged the VM's promises. Release 290191266 does not."""


class MigrationRef(PeerMessage):
    move: str
    id: VmId


class PrepareRequest(MigrationRef):
    images: tuple[str, ...] = ()
    """Ids of the images for which the source has a page index."""
    lanes: int = 0
    """The most lanes on which the source can send memory."""


class PrepareResponse(PeerMessage):
    changes_only: tuple[str, ...]
    """Names of the disks whose backing file the destination has."""
    shared: tuple[str, ...]
    """The source's pools in which the files stay."""
    images: tuple[str, ...] = ()
    """The requested images from which the destination can read pages."""
    lanes: int = 0
    """The lanes to open; 0 for a single stream."""
    can_await_release: bool = False
    """Whether the destination knows :attr:`TakeRequest.awaits_release`."""
    takes_dimms: bool = False
    """Whether the destination can write pages into DIMMs as it does into the main RAM block."""


class TakeRequest(MigrationRef):
    goes_on: bool = False
    """Whether the guest was running, rather than paused or stopped."""
    awaits_release: bool = False
    """Only the disks are complete: the VM may run once ``vm.leaving`` responds ``released``."""
    token: tuple[int, int] | None = None
    """The revision of the VM's owner key. The VM may run only after a commit that expects it."""


class TakeResponse(PeerMessage):
    goes_on_after: float = 0.0
    """Seconds from the request until the guest resumed."""
    responded_after: float | None = None
    """Seconds from the request until this response. None from an earlier release."""

    def resumed_at(self, requested_at: float, received_at: float) -> float:
        """Return when the guest resumed, by the source's clock that timed the request.

        The hosts' clocks may differ, so only durations are exchanged. As in NTP, the request is
        assumed to have travelled as long as the response.
        """
        if not self.goes_on_after:
            return received_at
        if self.responded_after is None:
            return requested_at + self.goes_on_after
        travel_seconds = max(0.0, received_at - requested_at - self.responded_after) / 2
        return requested_at + travel_seconds + self.goes_on_after


class FoundRequest(PeerMessage):
    move: str
    read: int


class FoundResponse(PeerMessage):
    read: int
    """Pages that were read from images."""


class WithdrawResponse(PeerMessage):
    taken: bool
    """False: the destination has not taken the VM over, and never will."""


class LeavingRequest(PeerMessage):
    move: str
    damaged: str = ""
    """Id of an image that the destination cannot read."""
    why: str = ""
    no_space: str = ""
    """Names the destination's full file system, if it gives up because of that."""
    awaits_release: bool = False
    """Whether the response should wait a while for the VM's release."""


class LeavingResponse(PeerMessage):
    under_way: bool
    released: bool = False
    """Whether the source has durably given the VM up, and its QEMU will not resume it."""


OFFER = PeerCall("vm.offer", Offer, OfferResponse)
PREPARE = PeerCall("vm.prepare", PrepareRequest, PrepareResponse)
TAKE = PeerCall("vm.take", TakeRequest, TakeResponse)
FOUND = PeerCall("vm.found", FoundRequest, FoundResponse)
WITHDRAW = PeerCall("vm.withdraw", MigrationRef, WithdrawResponse)
LEAVING = PeerCall("vm.leaving", LeavingRequest, LeavingResponse)
