"""Carries a VM from an archive or a backup into a project, with all that it names. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from novacron.orchestration.host.relations import UNMATCHED, renamed
from novacron.parsing.project_names import DEFAULT_PROJECT, in_project, project_of
from novacron.units import VmId
from novacron.vm.spec import Vm


def named_networks(vm: Vm) -> set[str]:
    """Return the networks of the VM's NICs and firewall rules."""
    peers = (rule.peer_network for rule in vm.firewall.rules) if vm.firewall else ()
    return {name for name in (*(nic.network for nic in vm.nics), *peers) if name}


def moved_into(project: str, vm: Vm, shared: Collection[str]) -> Vm:
    """Return *vm* in *project*, where its short names mean that project's VMs and networks.

    It stays in the networks that other projects have *shared* with that one.
    """

    def network(name: str | None) -> str | None:
        return name if not name or name in shared else in_project(project, name)

    firewall = vm.firewall
    if firewall is not None:
        rules = (
            rule.model_copy(update={"peer_network": network(rule.peer_network)})
            for rule in firewall.rules
        )
        firewall = firewall.model_copy(update={"rules": tuple(rules)})
    nics = (nic.model_copy(update={"network": network(nic.network)}) for nic in vm.nics)
    image = vm.image and in_project(project, vm.image)
    return renamed(vm, in_project(project, vm.name)).model_copy(
        update={"nics": tuple(nics), "firewall": firewall, "image": image}
    )


def has_peer_vms(vm: Vm) -> bool:
    return vm.firewall is not None and any(rule.peer_vm for rule in vm.firewall.rules)


def without_foreign_peers(vm: Vm, names: Mapping[VmId, str]) -> Vm:
    """Return *vm* with firewall rules that match no VM outside its project. *names* are by id.

    An unknown id is treated like a foreign one, or the result would tell which ids exist.
    """
    project = project_of(vm.name)
    if vm.firewall is None or {project, *map(project_of, names.values())} == {DEFAULT_PROJECT}:
        return vm
    own = {id for id, name in names.items() if project_of(name) == project}
    rules = tuple(
        rule
        if rule.peer_vm is None or rule.peer_vm in own
        else rule.model_copy(update={"peer_vm": UNMATCHED + rule.peer_vm.removeprefix(UNMATCHED)})
        for rule in vm.firewall.rules
    )
    return vm.model_copy(update={"firewall": vm.firewall.model_copy(update={"rules": rules})})
