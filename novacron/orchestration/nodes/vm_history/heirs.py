"""Makes a VM's start order, affinities and firewall rules name the heir of a deleted VM. Pure."""

from __future__ import annotations

from novacron.orchestration.host.relations import UNMATCHED, with_replacement
from novacron.orchestration.nodes.vm_history.core import Census
from novacron.parsing.project_names import in_project, project_of
from novacron.vm.spec import FirewallRule, Vm


def with_heir(vm: Vm, id: str, census: Census) -> Vm:
    """Return *vm* naming the VM of its own project that has taken the place of the VM *id*."""
    project = project_of(vm.name)
    names = [name for name, one in vm.related_ids.items() if one == id]
    names += [name for one, name in vm.former_after.items() if one == id]
    heir = census.heir(id, in_project(project, names[0])) if names else None
    if heir is not None and heir.id != vm.id:
        vm = with_replacement(vm, id, heir.id, heir.name)
    if vm.firewall is None:
        return vm
    rules = tuple(_rule_with_heir(rule, id, project, census) for rule in vm.firewall.rules)
    if rules == vm.firewall.rules:
        return vm
    # The operator may have added the rule again.
    firewall = vm.firewall.model_copy(update={"rules": tuple(dict.fromkeys(rules))})
    return vm.model_copy(update={"firewall": firewall})


def _rule_with_heir(rule: FirewallRule, id: str, project: str, census: Census) -> FirewallRule:
    if rule.peer_vm == UNMATCHED + id and project_of(rule.peer_vm_name) == project:
        # An import could not find the peer. The result must not tell which ids other projects have.
        vms = {key: vm for key, vm in census.vms.items() if project_of(vm.name) == project}
        away = {key: vm for key, vm in census.away.items() if project_of(vm.name) == project}
        census = Census(vms, away, is_complete=census.is_complete)
    elif rule.peer_vm != id:
        return rule
    heir = census.heir(id, in_project(project, rule.peer_vm_name))
    if heir is None or not heir.inherits_rules:
        return rule
    return rule.model_copy(update={"peer_vm": heir.id, "peer_vm_name": heir.name})
