"""What differs, at the destination, between a VM from this cluster and one from another site."""

from __future__ import annotations

import contextlib
from contextlib import AbstractAsyncContextManager

from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.host import Host
from novacron.orchestration.migration.adaptation import StorageMapping
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.migration.records import Arrive
from novacron.units import VmId
from novacron.vm.spec import Vm, next_generation


class Origin:
    """The node of this cluster that offers a VM. ``sites/migration/`` has the other kind."""

    site = ""
    """The id of the pairing."""
    task_kind = Arrive

    def __init__(self, host: Host, peers: Peers, node: str) -> None:
        self.host, self.peers, self.node = host, peers, node

    @property
    def key(self) -> str:
        """Who may continue or withdraw the migration."""
        return self.site or self.node

    @property
    def caller(self) -> str:
        return f"node:{self.node}"

    def receipt(self, move: str, vm_id: VmId) -> str:
        return move

    def mapping(self, offer: Offer) -> StorageMapping:
        return StorageMapping(offer, self.host.inventory.images.values(), self.host.pools.all())

    def admitting(self, vm: Vm) -> AbstractAsyncContextManager[Vm]:
        """Yield the VM to record, and hold what it needs until the migration ends."""
        return contextlib.nullcontext(vm)

    def generation(self, offer: Offer) -> int:
        """Return the generation at which this node takes the VM over. Raises VmError to refuse."""
        return next_generation(offer.machine.current_generation())
