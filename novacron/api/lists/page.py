"""What the handler of a list of VMs knows of the page that its caller wants."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Protocol

from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.lists.cursors import Place


class WantedPage(Protocol):
    after: Place | None
    """Where the previous page ended; None for the first."""

    def enough_vms(
        self,
        ids: Iterable[VmId],
        describe: Callable[[Collection[VmId]], Iterable[responses.VmSummary]],
    ) -> list[responses.VmSummary]:
        """Return the VMs that the page needs, having described few others of *ids*."""
