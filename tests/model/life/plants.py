"""Faults that the product once had, for ``--plant``. test_life.py names the story that finds each."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from tests.model.plants import _nothing, _replace


def prefix_before_name() -> None:
    """A node takes a name for the beginning of a local id, without asking the others."""
    from novacron.api.names import CallNames

    _replace(CallNames, "_is_local_prefix", lambda self, reference: False)


def audit_without_vm() -> None:
    """The audit log does not say which VM a name has meant."""
    from novacron.api.operations.caller import Caller

    _replace(Caller, "note_subject", lambda self, name, id: None)


def inherited_shares() -> None:
    """A deleted project's images stay in the lists of the others."""
    from novacron.orchestration.projects import administration

    _replace(administration, "without_shares", lambda project, owners: project)


def inherited_tasks() -> None:
    """A new team sees the tasks of a deleted project of the same name."""
    from novacron.security.access.scope import ProjectScope

    _replace(ProjectScope, "predates", lambda self, project, at: False)


def own_ancestor() -> None:
    """A VM that has changed sites counts as its own ancestor, and so disowns its backups."""
    from novacron.orchestration.backups import lineage
    from novacron.orchestration.nodes.vm_history import census, core

    is_own = lineage.is_own

    def with_itself(id: str, recorded: Any, instance_id: str | None) -> Any:
        return dict(recorded) or ({instance_id: core.FOREVER} if instance_id else {})

    def ancestors_first(backup: Any, vm: Any) -> bool:
        return (lineage.is_claimed if backup.vm_id in vm.ancestors else is_own)(backup, vm)

    _replace(census, "ancestors_of", with_itself)
    _replace(lineage, "is_own", ancestors_first)


def backups_stay_behind() -> None:
    """After a move, a VM's name finds no backup of its former project, whoever asks."""
    from novacron.orchestration.backups import lineage

    _replace(lineage, "is_usable", lambda backup, usable: False)


def restores_away_vm() -> None:
    """``restore --all`` duplicates a VM that another site runs."""
    from novacron.orchestration.backups import restore_plan

    _replace(restore_plan, "at_other_sites", lambda selection, present: {})


def protection_stays_behind() -> None:
    """A VM that is restored in place of a deleted one gets no copies."""
    from novacron.orchestration.sites.protection.named_vms import NamedVms

    _replace(NamedVms, "_reconcile", _nothing)


def unconfirmed_copies() -> None:
    """The status goes by the sender's own record, and so never learns of a lost copy."""
    from novacron.orchestration.sites.protection.confirmations import Confirmations

    _replace(Confirmations, "ask", _nothing)


def namesakes_block_promotion() -> None:
    """Two copies of one name refuse the promotion of all."""
    from novacron.orchestration.sites.recovery import eligibility
    from novacron.vm.errors import VmInvalidError

    sort_out = eligibility.sort_out

    def only_distinct(copies: Any, *others: Any) -> Any:
        if len({copy.name for copy in copies}) < len(copies):
            raise VmInvalidError("several copies have one name")
        return sort_out(copies, *others)

    _replace(eligibility, "sort_out", only_distinct)


def promotes_deleted_vm() -> None:
    """A tag also selects the copies that have ended."""
    from novacron.orchestration.sites.recovery.eligibility import Knowledge

    _replace(Knowledge, "doubt", lambda self, copy: None)


def third_site_promotes() -> None:
    """A promotion asks only the sender, and so takes a VM that another site has."""
    from novacron.orchestration.sites.recovery.search import PartnerSearch

    async def has_none(*_: Any) -> set[str]:
        return set()

    _replace(PartnerSearch, "_ask", has_none)


def counted_twice() -> None:
    """A lost node's last report counts, with the VMs that have failed over."""
    from novacron.api.operations.cluster import Cluster

    locate_vms = Cluster._locate_vms

    async def with_last_reports(self: Any, asked: Any) -> Any:
        vms = await locate_vms(self, asked)
        # Taken from the reports themselves, because the lists of *vms* have no leftovers.
        lost = {one.node.id: one.vms for one in asked if one.state != "answers"}
        count = vms.count

        def as_reported(node: str) -> Any:
            if node not in lost:
                return count(node)
            states = [vm["state"] for vm in lost[node]]
            return {"running": states.count("running"), "all": len(states)}

        vms.count = as_reported
        return vms

    _replace(Cluster, "_locate_vms", with_last_reports)


def repeated_takeover_alert() -> None:
    """A migration carries the alert of an earlier fail-over to its destination."""
    from novacron.orchestration.vms.metrics import faults

    update = faults.FaultMetrics._update_vm_gauges

    def with_earlier(self: Any) -> None:
        update(self)
        for vm in self._inventory.vms.values():
            if taken := vm.last_takeover():
                faults._taken.set(taken.at, vm.name)

    _replace(faults.FaultMetrics, "_update_vm_gauges", with_earlier)


def undo_strips_vm() -> None:
    """A deleted VM leaves the trash as a copy: without fail-over, autostart, ports and its MAC."""
    from novacron.orchestration.storage import trash_recovery

    as_copy = trash_recovery.as_copy
    _replace(trash_recovery, "without_taken", lambda vm, *_: (as_copy(vm, "")[0], []))


def silent_project_move() -> None:
    """A move to another project ends the copies at the second site, and does not say so."""
    from novacron.orchestration.sites.protection.promises import CopyPromises

    of = CopyPromises.of

    async def in_present_project(self: Any, scene: Any, placed: Any) -> Any:
        name = (scene.present(placed.spec.id) or placed).spec.name
        spec = placed.spec.model_copy(update={"name": name})
        return await of(self, scene, placed._replace(spec=spec))

    _replace(CopyPromises, "of", in_present_project)


def file_opens_port() -> AbstractContextManager[Any]:
    """``vm show --yaml`` leaves out which ports are closed, and so ``apply`` opens them."""
    from novacron.cli.declarative import vm_export

    declarable = vm_export._declarable_firewall
    return patch.object(
        vm_export,
        "_declarable_firewall",
        lambda *given: declarable(*given) | {"closed_ports": None},
    )


def restore_takes_protected_disk() -> None:
    """The restore of a snapshot detaches the later disks of a protected VM."""
    from novacron.orchestration.host import admission, inventory

    for module in (admission, inventory):
        _replace(module, "check_keeps_disks", lambda before, after, action: None)


def restart_stops_first() -> None:
    """A restart stops the guest, and only then finds that it no longer fits."""
    from novacron.orchestration.host.power import VmPower

    _replace(VmPower, "check_start", _nothing)


def inherited_backups() -> None:
    """A backup belongs to whichever project has the name of the one that made it."""
    from novacron.orchestration.backups.ownership import Owners
    from novacron.parsing.project_names import project_of

    _replace(Owners, "owner", lambda self, backup: project_of(backup.vm_name))


def revived_schedules() -> None:
    """``cluster restore`` returns each record as it was saved, and so a deleted schedule runs."""
    from novacron.cluster.state.record_kinds import _Restore
    from novacron.cluster.state.store import Put

    _replace(_Restore, "put", lambda self, collection, key, decision: Put(key, self._saved[key]))


def silent_on_target() -> None:
    """``cluster restore`` does not say that the backup target is gone."""
    from novacron.cluster.state.record_kinds import RecordKinds

    _replace(RecordKinds, "lacking", lambda self, backup, live: [])


CLIENT_PLANTS = {plant.__name__: plant for plant in (file_opens_port,)}
"""The command line runs in the model's own process, so these last only for a block."""
NODE_PLANTS = {
    plant.__name__: plant
    for plant in (
        prefix_before_name,
        audit_without_vm,
        inherited_shares,
        inherited_tasks,
        own_ancestor,
        backups_stay_behind,
        restores_away_vm,
        protection_stays_behind,
        unconfirmed_copies,
        namesakes_block_promotion,
        promotes_deleted_vm,
        third_site_promotes,
        counted_twice,
        repeated_takeover_alert,
        undo_strips_vm,
        silent_project_move,
        restore_takes_protected_disk,
        restart_stops_first,
        inherited_backups,
        revived_schedules,
        silent_on_target,
    )
}
PLANTS = [*NODE_PLANTS, *CLIENT_PLANTS]
