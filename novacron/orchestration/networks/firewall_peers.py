"""Says what became of the VMs that a firewall's rules name. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from novacron.orchestration.nodes.vm_history.core import Census, Fate
from novacron.parsing.project_names import project_of
from novacron.units import VmId
from novacron.vm.spec import Firewall, Vm


def name_peers(
    vm: Vm, census: Census, attached: Mapping[VmId, str], shows_vm: Callable[[str], bool]
) -> tuple[dict[VmId, str], list[str]]:
    """Return the text for each peer of *vm* by id, and notes on the rules that match nothing.

    *attached* has the names, by id, of the local VMs and of all with a NIC in a guest network.
    Rules match by those records, which come and go before the catalog's.
    """
    texts, notes = {}, []
    for number, rule in enumerate((vm.firewall or Firewall()).rules, 1):
        if (id := rule.peer_vm) is None:
            continue
        fate = census.fate(id, rule.peer_vm_name)
        if fate.state in ("deleted", "unknown") and id in attached:
            fate = Fate("here", attached[id])
        is_shown = shows_vm(fate.name)
        text = fate.name if is_shown else "a VM"
        # `apply` reads both endings, also that of an earlier release.
        if fate.state != "here" or id not in attached:
            text += " (gone)"
        elif project_of(fate.name) != project_of(vm.name):
            text += " (in another project)"
        texts[id] = text
        if is_shown and fate.state == "away":
            notes.append(f"rule {number} matches nothing while site {fate.site} runs {fate.name}")
        elif is_shown and fate.state == "here" and id not in attached:
            notes.append(f"rule {number} matches nothing while {fate.name} is in no guest network")
        elif is_shown and fate.state == "restored":
            notes.append(
                f"rule {number} does not match {fate.name}, which was restored as a new VM; add the rule again"
            )
    return texts, notes
