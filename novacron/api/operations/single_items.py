"""Picks one item out of a list or a VM, so that a single read shows exactly what those do."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, TypeVar

from novacron.errors import VmNotFoundError
from novacron.orchestration.networks.nics import find_nic
from novacron.orchestration.storage.disks import find_disk
from novacron.security.errors import TokenNotFoundError
from novacron.tasks.references import find
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.errors import Missing
    from novacron.orchestration.host import Host
    from novacron.orchestration.vms.wiring import VmServices

Item = TypeVar("Item", bound=Mapping[str, object])


def only(items: Iterable[Item], kind: Missing, name: str, listing: str) -> Item:
    """Return the first of *items*, or raise VmNotFoundError for *name*."""
    for item in items:
        return item
    what = f"{kind.replace('_', ' ')} {name.lower()} does not exist"
    raise VmNotFoundError(what, remedy=f"see `{listing}`", missing=kind)


def pick_token(tokens: Iterable[responses.TokenView], id: str) -> responses.TokenView:
    for token in tokens:
        if token["id"] == id:
            return token
    # Without the id: someone may have sent the secret in its place.
    raise TokenNotFoundError(
        "no token has that id",
        remedy="see `novacron token list`; a token with the scope node is known only to its node",
    )


async def read_disk(services: VmServices, host: Host, vm_id: VmId, disk: str) -> responses.DiskView:
    spec = host.inventory.get(vm_id)
    name, view = find_disk(spec, disk).name, await services.vms.view(spec.id)
    found = (one for one in view["disks"] if one["name"] == name)
    return only(found, "disk", name, f"novacron vm show {spec.name}")


async def read_nic(services: VmServices, host: Host, vm_id: VmId, nic: str) -> responses.NicView:
    spec = host.inventory.get(vm_id)
    mac, view = find_nic(spec, nic).mac, await services.vms.view(spec.id)
    found = (one for one in view["nics"] if one["mac"] == mac)
    return only(found, "nic", nic, f"novacron vm show {spec.name}")


async def read_snapshot(
    services: VmServices, host: Host, vm_id: VmId, snapshot: str
) -> responses.SnapshotView:
    spec = host.inventory.get(vm_id)
    listing = f"novacron vm snapshots {spec.name}"
    names = {one.id: one.name for one in spec.visible_snapshots()}
    name = find(snapshot, names, str, f"snapshot of {spec.name} called", listing)
    view = await services.vms.view(spec.id)
    return only(
        (one for one in view["snapshots"] if one["name"] == name), "snapshot", name, listing
    )
