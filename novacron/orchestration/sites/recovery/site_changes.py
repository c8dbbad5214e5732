"""What ends when VMs change sites. The one that they leave and the one that they reach each know a part."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, cast

from novacron.orchestration.host.promises import Change, Ending, Loss, PlacedVm, Promise
from novacron.orchestration.migration.messages import Lack
from novacron.orchestration.networks.firewall_rules import rule_id
from novacron.orchestration.networks.promises import dropped_ports, published_ports
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.spec import FirewallRule, Vm

if TYPE_CHECKING:
    from novacron import responses

_REFERENCES: Final = ("start_order", "near", "away_from")

Verdicts = Mapping[VmId, Sequence[Lack] | None]
"""What the receiving site has said of each VM; None if it has not judged it."""


class Arrival(Record):
    vm: PlacedVm
    ports: Sequence[str]
    """Those that it publishes at the other site."""


def change_of_arrival(arrivals: Sequence[Arrival]) -> Change:
    vms = {one.vm.spec.id: one.vm for one in arrivals}
    endings = [ending for vm, ports in arrivals for ending in dropped_ports(ports, vm.spec)]
    return Change(vms=vms, arriving=vms.keys(), endings=endings)


def lacks_of(id: VmId, plan: responses.Plan) -> tuple[Lack, ...] | None:
    """Return what the sender is told of an arrival's *plan*, which may also name this site's VMs."""
    if plan["unknown"] or plan["omitted"]:
        return None
    return tuple(
        Lack(kind=one["kind"], subject=one["subject"], title=one["text"].partition(" loses ")[2])
        for one in plan["effects"]
        if one["vm_id"] == id
    )


def change_of_departure(
    vms: Sequence[Vm], site: str, *, restarts: bool = False, verdicts: Verdicts | None = None
) -> Change:
    """The settings of *vms* go along to the named *site*, which judges them by its hosts and grants.

    Without its *verdicts*, the change has only what this site knows.
    """
    names = {vm.name.lower() for vm in vms}
    by_id: dict[str | None, str] = {vm.id: vm.name.lower() for vm in vms}

    def rules_along(vm: Vm) -> list[FirewallRule]:
        """Return the rules whose VM leaves too."""
        return [one for one in (vm.firewall.rules if vm.firewall else ()) if one.peer_vm in by_id]

    rules = {rule_id(rule) for vm in vms for rule in rules_along(vm)}

    def travels(promise: Promise) -> bool:
        if promise.kind in _REFERENCES:
            return promise.subject.lower() in names or promise.is_suspended
        if promise.kind == "port" and promise.key:  # A firewall rule that names a VM.
            return promise.key in rules or not promise.holds
        if promise.kind == "site_copy":
            return promise.subject == site  # That site copies the VM back.
        return promise.kind != "schedule"

    def endings(vm: Vm, lacks: Sequence[Lack]) -> Iterator[Ending]:
        # A VM that stays behind is this site's to name.
        subjects = dict.fromkeys(_REFERENCES, names)
        subjects["port"] = {*published_ports(vm), *(by_id[one.peer_vm] for one in rules_along(vm))}
        for one in lacks:
            if one.kind not in subjects or one.subject.lower() in subjects[one.kind]:
                title, _, why = one.title.partition(": ")
                title += f" at site {site}" + (f": {why}" if why else "")
                kind = cast("responses.PromiseKind", one.kind)
                yield Ending(vm.name, vm.id, kind, one.subject, title)

    said = verdicts or {}
    return Change(
        vms={vm.id: None for vm in vms},
        removal="keeps",
        travels=travels,
        power={vm.id: "restarts" for vm in vms if restarts and vm.wanted == "running"},
        losses=[
            Loss(vm.name, vm.id, "snapshot", one.name, f"snapshot {one.name}", to_trash=True)
            for vm in vms
            for one in vm.visible_snapshots()
            if not one.temporary  # As that of the round which a switch has just sent.
        ],
        endings=[ending for vm in vms for ending in endings(vm, said.get(vm.id) or ())],
        unknown=[
            f"site {site} has not said whether it can keep the ports, fail-over and other "
            f"settings of {vm.name}; once the VM is there, run there: novacron vm check {vm.name}"
            for vm in vms
            if verdicts is not None and said.get(vm.id) is None and _depends_on_site(vm)
        ],
    )


def _depends_on_site(vm: Vm) -> bool:
    recovers = vm.on_node_loss == "restart" or vm.replicate_seconds or vm.autostart == "always"
    return bool(recovers or vm.after or vm.away_from or published_ports(vm))
