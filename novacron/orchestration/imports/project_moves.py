"""Carries a VM from an archive or a backup into a project, with all that it names. Pure."""

from __future__ import annotations

from collections.abc import Collection

from novacron.orchestration.host.relations import renamed
from novacron.parsing.project_names import in_project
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
