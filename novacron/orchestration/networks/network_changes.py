"""What the NICs in a network lose when its settings change."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from novacron.orchestration.host.promises import Ending
from novacron.orchestration.networks.addresses import allowed_vlans, blocked_vlans
from novacron.orchestration.networks.records import GuestNetwork, NicRecord
from novacron.orchestration.networks.vm_filters import VmFilters
from novacron.vm.networks.trunks import format_trunk


def endings_of_edit(
    old: GuestNetwork, new: GuestNetwork, nics: Iterable[NicRecord], filters: VmFilters
) -> Iterator[Ending]:
    names = {nic.vm_id: nic.vm_name for nic in nics}
    if old.kind == "private" and old.nat and not new.nat:
        title = f"its way out of network {old.name} through NAT"
        yield from (Ending(name, id, "nic", old.name, title) for id, name in names.items())
    for id, vm in filters.of(names if old.trunk != new.trunk else ()).items():
        for nic in (one for one in vm.nics if one.network == old.name):
            if lost := blocked_vlans(allowed_vlans(nic.trunk, old), new):
                title = f"VLAN {format_trunk(lost)} in network {old.name}"
                yield Ending(names[id], id, "nic", old.name, title)
