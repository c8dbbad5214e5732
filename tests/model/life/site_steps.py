"""Steps that copy VMs to other sites, and that take them there."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.model.life.model import TAG, Copy, Named, Settings, Site, Vm
from tests.model.life.operators import NOT_HEARD, Operator, disaster, name_taken, refused_for, step
from tests.model.life.promises import Loss
from tests.model.life.vm_steps import send_rounds
from tests.model.life.world import ADMIN
from tests.model.nodes import ApiError, wait_for

_POLICY = {"every_seconds": 86400, "pool_map": {}}
Arrivals = dict[Vm, tuple[Site, str, dict[str, str]]]


@step
def protect(operator: Operator, vm: Vm, to: Site) -> None:
    request = {"site": to.name, "protection": "named", "vms": [vm.name], **_POLICY}
    audit = {"action": "site.protect", "vms": [vm.name]}
    was_protected = to in vm.site.holders(vm)
    operator.call(vm.site, "POST site-protections", request, audit=audit)
    vm.site.protected[to][vm.id] = Named(vm.name)
    if was_protected:  # The other site learns the maps from a round.
        send_rounds(operator, vm)


@step
def unprotect(operator: Operator, vm: Vm, at: Site) -> None:
    request = {"site": at.name, "vms": [vm.name]}
    audit = {"action": "site.unprotect", "vms": [vm.name]}
    operator.call(vm.site, "POST site-protections/remove", request, audit=audit)
    del vm.site.protected[at][vm.id]


@step
def protect_tag(operator: Operator, site: Site, to: Site, project: str | None = None) -> None:
    request = {"site": to.name, "protection": "tagged", "tags": [TAG], **_POLICY}
    request |= {"project": project} if project else {}
    operator.call(site, "POST site-protections", request, audit={"action": "site.protect"})
    site.protects_tag[to] = project


@step
def unprotect_tag(operator: Operator, site: Site, at: Site) -> None:
    request = {"site": at.name, "protection": "tagged"}
    operator.call(site, "POST site-protections/remove", request, audit={"action": "site.unprotect"})
    del site.protects_tag[at]


@step
def discard(operator: Operator, site: Site, copy: Copy) -> None:
    """If the VM is still protected, its site must notice, and send it again."""
    vm = copy.vm
    is_unique = sum(other.vm.name == vm.name for other in site.held.values()) == 1
    route = f"DELETE site-copies/{vm.name if is_unique else vm.id}?site={vm.site}"
    operator.call(site, route, audit={"action": "site.discard", "name": vm.name, "id": vm.id})
    del site.held[vm.site, vm.id]
    if copy.state == "ok":
        operator.undone.append(Loss(vm.name, vm.id, "destroys", "stored_copy", vm.site.name))


def _once_heard(call: Callable[[], Any]) -> Any:
    """A site refuses a VM that it gave to a third until it has next asked that one about it."""

    def attempt() -> Any:
        try:
            return call()
        except ApiError as exc:
            if NOT_HEARD not in str(exc):
                raise
            return None

    return wait_for(attempt, "the site to hear where the VM is")


@step
def switch(operator: Operator, to: Site, *vms: Vm) -> None:
    """All or none."""
    site, names = vms[0].site, [vm.name for vm in vms]
    for vm in vms:  # The dry run has the other site judge the latest round.
        if vm.relations or vm.peer or vm.nic.port or vm.settings.recovery != Settings().recovery:
            send_rounds(operator, vm)
    with refused_for(*(name_taken(to, name) for name in names)):
        route, audit = f"POST sites/{to}/switch", {"action": "site.switch", "vms": names}
        result = _once_heard(lambda: operator.call(site, route, {"vms": names}, audit=audit))
        rows = {row["id"]: row for row in result["vms"]}
        operator.expect("site switch", rows, [vm.id for vm in vms])
        for vm in vms:
            site.give(vm, to, rows[vm.id]["node"], {})


@step
def migrate_to_site(operator: Operator, vm: Vm, to: Site, node: str) -> None:
    to.ask_former_sender(vm, for_round=False)
    with refused_for(name_taken(to, vm.name)):
        route, request = "POST vms/{}/site-migration", {"site": to.name, "to": node}
        _once_heard(lambda: operator.change(vm, "site.migrate", route, request, ADMIN))
        vm.site.give(vm, to, node, {})


@disaster
def promote(operator: Operator, lost: Site, *orders: tuple[Site, dict[str, Any]]) -> None:
    """While *lost* is cut off, each site promotes what its request selects. No VM may come twice."""
    arrivals: Arrivals = {}
    for vm in lost.vms.values():
        if vm.relations or vm.peer:  # They follow other VMs without a round.
            send_rounds(operator, vm)
    with operator.world.sites[lost.name].cut_off():
        for site, request in orders:
            operator.world.sites[site.name].wait_without(lost.name)
            arrivals |= _promote(operator, lost, site, request, arrivals)
    for vm, arrival in arrivals.items():
        lost.give(vm, *arrival)
    operator.world.wait_connected()


def _promote(
    operator: Operator, lost: Site, site: Site, request: dict[str, Any], gone: Arrivals
) -> Arrivals:
    def is_selected(vm: Vm) -> bool:
        is_tagged = "tags" in request and TAG in vm.tags
        return vm.site is lost and (
            "all" in request or is_tagged or vm.name in request.get("vms", ())
        )

    selected = [copy for copy in site.held.values() if is_selected(copy.vm)]
    living = [lost.vms[copy.vm.id] for copy in selected if copy.state == "ok"]
    coming = [vm for vm in living if vm not in gone and not site.named(vm.name)]
    if any(sender is not lost for sender, _ in site.held):
        request = request | {"site": lost.name}
    try:
        audit = {"action": "site.promote", "vms": request.get("vms")}
        rows = operator.call(site, "POST site-copies/promote", request, audit=audit)["vms"]
    except ApiError as exc:
        if any(vm not in gone for vm in living) or exc.code != "vm.not_found":
            raise AssertionError(f"site promote: refused, with {living} selected: {exc}") from exc
        return {}
    operator.expect("site promote, named", [row["id"] for row in rows], [c.vm.id for c in selected])
    nodes = {row["id"]: row["node"] for row in rows if row["state"] not in ("skipped", "failed")}
    assert nodes.keys() == {vm.id for vm in coming}, f"site promote: expected {coming}, not {rows}"
    return {vm: (site, nodes[vm.id], request.get("pool_map", {})) for vm in coming}
