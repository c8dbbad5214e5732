"""Tells the operator what a VM's NICs have lost in an import, a clone or a restore."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from novacron.parsing.address import join_address
from novacron.vm.devices.registry import devices_of
from novacron.vm.networks.drivers import driver_of
from novacron.vm.networks.trunks import format_trunk, without
from novacron.vm.spec import Hardware, Nic, Publish, Vm

if TYPE_CHECKING:
    from novacron import responses


def as_warning(notes: Sequence[str]) -> responses.TaskNotes:
    """Return the fields that add *notes* to a task's result."""
    return {"warning": "; ".join(notes)} if notes else {}


def notes_on_import(original: Hardware, vm: Vm) -> list[str]:
    """Describe the addresses and published ports of *original* that *vm* did not get."""
    return [note for old, new in _pairs(original, vm) for note in _losses(old, new)]


def notes_on_macs(original: Hardware, vm: Vm) -> list[str]:
    """Describe the MACs of *original* that *vm*, which comes back in its place, did not get."""
    return [
        f"MAC address {old.mac} is in use, so the NIC has {new.mac}"
        for old, new in _pairs(original, vm)
        if old.mac.lower() != new.mac.lower()
    ]


def notes_on_clone(original: Vm, clone: Vm) -> list[str]:
    """Describe lost VLANs, static addresses that became DHCP, and what the devices warn of."""
    pairs = _pairs(original, clone)
    notes = [_dhcp_note(old) for old, new in pairs if old.static and not new.static]
    notes += [note for old, new in pairs for note in _lost_vlans(old, new)]
    of_devices = (one.note_on_clone.format(original=original.name) for one in devices_of(original))
    return [*notes, *filter(None, of_devices)]


def notes_on_restore(before: Vm, saved: Hardware, after: Vm) -> list[str]:
    """Describe the NICs that a restore to the hardware *saved* has detached or attached."""
    had, has = ({nic.id for nic in vm.nics} for vm in (before, after))
    notes = [
        f"detached the NIC in {driver_of(nic).network_name}"
        + (f", and released {', '.join(held)}" if (held := _reserved(nic)) else "")
        for nic in before.nics
        if nic.id not in has
    ]
    for old, new in _pairs(saved, after):
        if new.id not in had:
            notes += [f"attached the earlier NIC in {driver_of(new).network_name}"]
            notes += _losses(old, new)
    return notes


def _pairs(old: Hardware, new: Hardware) -> list[tuple[Nic, Nic]]:
    """Match NICs by slot, since a copy has other ids and MACs."""
    by_slot = {nic.slot: nic for nic in old.nics}
    return [(by_slot[nic.slot], nic) for nic in new.nics if nic.slot in by_slot]


def _losses(old: Nic, new: Nic) -> Iterator[str]:
    if lost := [one for one in _addresses(old) if one not in _addresses(new)]:
        yield (
            f"{' and '.join(lost)} is not available in network {new.network}, so the NIC "
            + (f"has {' and '.join(_addresses(new))}" if _addresses(new) else "uses the LAN's DHCP")
        )
    if old.kind != "bridge" and (ports := [one for one in old.publish if one not in new.publish]):
        yield f"no longer published: {', '.join(map(_format_port, ports))} (see `novacron vm edit --publish`)"
    yield from _lost_vlans(old, new)


def _lost_vlans(old: Nic, new: Nic) -> Iterator[str]:
    if lost := without(old.trunk, new.trunk):
        yield f"the trunk has lost VLAN {format_trunk(lost)}, which network {new.network} does not allow"


def _dhcp_note(old: Nic) -> str:
    return (
        f"the NIC in network {old.network} uses the LAN's DHCP instead of a static address; "
        "to set one, replace it with `novacron vm nic remove` and `add --ip`"
    )


def _addresses(nic: Nic) -> list[str]:
    return [one for one in (nic.ipv4, nic.ipv6) if one]


def _reserved(nic: Nic) -> list[str]:
    return [*_addresses(nic), *(f"port {_format_port(port)}" for port in nic.publish)]


def _format_port(port: Publish) -> str:
    return f"{join_address(port.host_address, port.host_port)}/{port.protocol}"
