"""Says what is known of the NICs of a trial, and what is wrong with them. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.vm.devices.boot_order import boot_name
from novacron.vm.spec import Nic, Vm
from novacron.vm.trial_report import NicSighting, TrialReport

if TYPE_CHECKING:
    from novacron import responses


def trial_view(vm: Vm) -> responses.TrialNetwork | None:
    nics = [nic for nic in vm.nics if nic.isolated]
    if vm.importing is None or not nics:
        return None
    report = vm.importing.report or TrialReport()
    return {
        "settled": report.is_settled,
        "agent": report.has_agent,
        "nics": [_nic_view(nic, report) for nic in nics],
        "other_interfaces": [
            {"guest_name": name, "addresses": [*addresses]}
            for name, addresses in report.other_interfaces.items()
        ],
    }


def _nic_view(nic: Nic, report: TrialReport) -> responses.TrialNic:
    seen = report.nics.get(nic.mac.lower(), NicSighting())
    addresses = seen.reported or seen.claimed
    return {
        "name": boot_name(nic),
        "mac": nic.mac,
        "guest_name": seen.guest_name or None,
        "addresses": [*addresses],
        "addresses_from": "agent" if seen.reported else "frames" if addresses else None,
        "asks_dhcp": seen.asks_dhcp,
        "warning": _warning(seen, report) if report.is_settled else "",
    }


def _warning(seen: NicSighting, report: TrialReport) -> str:
    if seen.reported or seen.claimed or seen.asks_dhcp:
        return ""
    if not report.has_agent:
        if seen.has_sent:
            return "it has shown no address: it has none, or has not used it yet; look with the console"
        return "it has sent nothing, so it has probably stayed down; check that the guest has booted, and the name in its network settings"
    if not seen.guest_name:
        return "the guest has no interface with this MAC address: it lacks the driver, or the NIC is in a bond"
    if not seen.has_sent:
        return "it has stayed down; the guest's network settings probably have another name for it"
    return "it is up, but has no address and does not ask for one by DHCP"
