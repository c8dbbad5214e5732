"""The fields of ``vm show`` on what the guest of a trial has made of its NICs."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from novacron import responses


def trial_fields(vm: responses.Vm) -> dict[str, object]:
    copy = vm.get("live_import")
    if not copy or not (report := copy.get("trial_network")):
        return {}
    fields: dict[str, object] = {}
    for nic in report["nics"]:
        fields[nic["name"]] = f"{nic['guest_name'] or 'name unknown'}, {_addresses(nic)}"
        if nic["warning"]:
            fields[f"{nic['name']} warning"] = nic["warning"]
    if others := report["other_interfaces"]:
        described = (f"{one['guest_name']}, {', '.join(one['addresses'])}" for one in others)
        fields["others"] = "; ".join(described)
    notes = (
        [] if report["agent"] else ["no guest agent has answered, and only that tells the names"]
    )
    notes += [] if report["settled"] else ["the guest may still be starting"]
    return {"trial_report": fields | ({"note": "; ".join(notes)} if notes else {})}


def _addresses(nic: responses.TrialNic) -> str:
    parts = []
    if nic["addresses"]:
        origin = " (seen in its frames)" if nic["addresses_from"] == "frames" else ""
        parts.append(", ".join(nic["addresses"]) + origin)
    if nic["asks_dhcp"]:
        parts.append("asks by DHCP, which nothing answers in a trial")
    return ", ".join(parts) or ("no address" if nic["guest_name"] else "no address seen")
