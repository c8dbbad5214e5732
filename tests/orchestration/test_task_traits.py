"""What the queue, the claims, outages and the others make of each released kind of task."""

import pytest

from novacron.orchestration.host import claim_rules
from novacron.orchestration.vms import views
from novacron.tasks import kinds
from novacron.tasks.traits import DERIVED_ID, Reading, Resource
from novacron.tasks.visibility import project_of_task

KINDS = """
    backup.apply backup.attach backup.cleanup backup.create backup.delete backup.detach
    backup.expire backup.plug backup.prepare backup.prune backup.release backup.remove
    backup.replace backup.restore backup.restore_all backup.restore_live backup.unlock
    backup.verify cluster.rebalance cluster.scrub cluster.shutdown cluster.test image.fetch
    image.import ml.train node.drain node.undrain replica.clone site.arrive site.cleanup
    site.prepare site.promote site.step.install site.step.retire site.step.round site.step.stop
    site.step.test site.switch site.take site.test site.untrack site.verify source.cancel
    source.import source.take trash.purge trash.restore vm.adopt vm.arrive vm.cdrom.change
    vm.clean_up vm.clone vm.create vm.delete vm.disk.add vm.disk.limit vm.disk.move vm.disk.remove
    vm.disk.resize vm.export vm.export.cleanup vm.export.prepare vm.fetch vm.firmware.change
    vm.forget vm.grow vm.import vm.import.foreign vm.merge vm.migrate vm.nic.add vm.nic.remove
    vm.rebuild vm.recover vm.restart vm.restore vm.settle vm.snapshot vm.snapshot.delete vm.start vm.stop
    vm.of_a_later_release node.of_a_later_release other.of_a_later_release
""".split()  # noqa: SIM905 - a list would take a line for each

PINNED = {
    "balancing waits for the cluster test": "cluster.test",
    "balancing waits for the drain": "node.drain node.undrain",
    "balancing waits for the move between sites": "site.promote site.switch site.take",
    "balancing waits for the rebalance": "cluster.rebalance",
    "balancing waits for the recovery of a VM": "vm.recover",
    "balancing waits for the restore of all VMs": "backup.restore_all",
    "balancing waits for the shutdown": "cluster.shutdown",
    "claims as brief task": "backup.cleanup backup.prepare site.cleanup site.prepare",
    "claims as launch": "vm.grow vm.restart vm.start vm.stop",
    "claims as overlay task": """
        vm.clean_up vm.clone vm.export.cleanup vm.export.prepare vm.merge vm.snapshot
        vm.snapshot.delete
    """,
    "ends the guest": "vm.delete vm.restart vm.stop",
    "gives up scrapped pools": "vm.delete vm.snapshot.delete",
    "hands the VM over": "vm.migrate vm.settle",
    "has the id in backup": "backup.remove",
    "has the id in clone_id": "replica.clone",
    "has the id in entry": "trash.purge",
    "has the id in id": """
        backup.apply backup.cleanup backup.detach backup.plug backup.prepare backup.release
        backup.restore site.arrive site.cleanup site.prepare site.step.retire site.untrack
        source.cancel source.take vm.adopt vm.arrive vm.cdrom.change vm.clean_up vm.delete
        vm.disk.add vm.disk.limit vm.disk.move vm.disk.remove vm.disk.resize vm.export
        vm.export.cleanup vm.export.prepare vm.firmware.change vm.forget vm.grow vm.import
        vm.merge vm.migrate vm.nic.add vm.nic.remove vm.rebuild vm.recover vm.restart vm.restore vm.settle
        vm.snapshot vm.snapshot.delete vm.start vm.stop
    """,
    "has the id in machine.id": "vm.clone vm.create",
    "has the id in vm": """
        backup.attach backup.replace site.step.install site.step.round site.step.stop
    """,
    "has the id in vm.id": "vm.import.foreign",
    "holds no VM": """
        backup.attach backup.create backup.delete backup.expire backup.prune backup.remove
        backup.replace backup.restore_all backup.restore_live backup.unlock cluster.rebalance
        cluster.scrub cluster.shutdown cluster.test image.fetch image.import ml.train node.drain
        node.undrain site.promote site.step.round site.switch site.take site.test site.verify
        source.cancel source.import vm.export vm.fetch vm.forget
    """,
    "is about: backup": """
        backup.create backup.delete backup.remove backup.verify
    """,
    "is about: backup_schedule": "backup.expire",
    "is about: backup_target": """
        backup.prune backup.restore_all backup.unlock
    """,
    "is about: image": "image.fetch image.import",
    "is about: model": "ml.train",
    "is about: trash_entry": "trash.purge",
    "is about: vm": """
        backup.apply backup.attach backup.cleanup backup.detach backup.plug backup.prepare
        backup.release backup.replace backup.restore backup.restore_live replica.clone site.arrive
        site.cleanup site.prepare site.step.install site.step.retire site.step.round
        site.step.stop site.untrack source.cancel source.take trash.restore vm.adopt vm.arrive
        vm.cdrom.change vm.clean_up vm.clone vm.create vm.delete vm.disk.add vm.disk.limit
        vm.disk.move vm.disk.remove vm.disk.resize vm.export vm.export.cleanup vm.export.prepare
        vm.fetch vm.firmware.change vm.forget vm.grow vm.import vm.import.foreign vm.merge
        vm.migrate vm.nic.add vm.nic.remove vm.rebuild vm.recover vm.restart vm.restore vm.settle vm.snapshot
        vm.snapshot.delete vm.start vm.stop
    """,
    "is cancelled without a link": "vm.clone vm.disk.move vm.export vm.snapshot",
    "is cancelled without a pool": """
        backup.cleanup backup.prepare site.cleanup site.prepare vm.clean_up vm.clone vm.disk.add
        vm.export.cleanup vm.export.prepare vm.merge vm.migrate vm.restart vm.snapshot
        vm.snapshot.delete vm.start vm.arrive vm.settle
    """,
    "is hidden from all members": """
        backup.restore_all cluster.rebalance cluster.scrub cluster.shutdown cluster.test ml.train
        node.drain node.undrain site.step.install site.step.retire site.step.round site.step.stop
        site.step.test node.of_a_later_release
    """,
    "is hidden from members of default": """
        backup.apply backup.cleanup backup.delete backup.expire backup.plug backup.prepare
        backup.prune backup.release backup.unlock site.arrive site.cleanup site.prepare
        site.promote site.switch site.take site.test site.untrack site.verify source.cancel
        source.import source.take other.of_a_later_release
    """,
    "is part of a migration": "site.arrive vm.arrive vm.migrate vm.settle",
    "is refused then as: back up web": "backup.prepare",
    "is refused then as: copy web to another site": "site.prepare",
    "is refused then as: export web": "vm.export.prepare",
    "keeps fail-over": "vm.grow vm.restart vm.start vm.stop",
    "leaves the VM off": "vm.delete vm.stop",
    "makes: backup": "backup.create",
    "makes: disk": "vm.disk.add",
    "makes: image": "image.fetch image.import",
    "makes: nic": "vm.nic.add",
    "makes: snapshot": "vm.snapshot",
    "makes: vm": """
        backup.restore backup.restore_live replica.clone site.step.install source.take vm.clone
        vm.create vm.fetch vm.import vm.import.foreign
    """,
    "may lack the VM's files": """
        vm.clone vm.create vm.delete vm.import vm.import.foreign
    """,
    "needs a pause to last": "vm.migrate vm.restore vm.settle vm.snapshot",
    "needs no pool": "vm.settle vm.stop",
    "needs no pool that was given up": """
        backup.cleanup site.cleanup trash.purge vm.cdrom.change vm.clean_up vm.delete
        vm.disk.remove vm.export.cleanup vm.merge vm.snapshot.delete
    """,
    "reads as backup the VM in vm": "backup.create",
    "reads as export the VM in id": "vm.export",
    "runs after the VM was handed over": "vm.settle",
    "runs although QEMU keeps a view": """
        vm.delete vm.grow vm.restart vm.start vm.stop
    """,
    "runs beside a view": """
        vm.cdrom.change vm.disk.limit vm.grow vm.nic.add vm.nic.remove
    """,
    "runs despite a pending rollback": """
        backup.cleanup site.cleanup site.step.retire trash.purge vm.clean_up vm.delete
        vm.export.cleanup vm.merge vm.settle vm.snapshot.delete vm.stop
    """,
    "runs on an unfit guest": "vm.delete vm.restart vm.settle vm.stop",
    "runs while the disks are copied": """
        backup.detach backup.plug backup.release backup.restore source.take vm.adopt
        vm.cdrom.change vm.clean_up vm.delete vm.disk.add vm.disk.limit vm.grow vm.merge
        vm.nic.add vm.nic.remove vm.recover vm.restart vm.settle vm.start vm.stop
    """,
    "sends the VM away": "vm.migrate",
    "shows as creating": """
        vm.clone vm.create vm.import vm.import.foreign
    """,
    "shows as deleting": "vm.delete",
    "shows as starting": "vm.start",
    "shows as stopping": "vm.stop",
    "starts the guest": "vm.restart vm.start",
    "takes no slot in the queue": """
        backup.attach backup.create backup.delete backup.expire backup.prune backup.remove
        backup.replace backup.restore backup.restore_all backup.restore_live backup.unlock
        backup.verify cluster.rebalance cluster.scrub cluster.shutdown cluster.test ml.train
        node.drain node.undrain site.arrive site.promote site.step.install site.step.round
        site.step.stop site.step.test site.switch site.take site.test site.verify source.cancel
        source.import source.take vm.arrive vm.cdrom.change vm.fetch vm.grow vm.rebuild vm.settle
    """,
    "yields to fail-over": """
        backup.cleanup backup.prepare site.cleanup site.prepare vm.clean_up vm.clone
        vm.export.cleanup vm.export.prepare vm.merge vm.snapshot vm.snapshot.delete
    """,
}
"""Each result, with all the kinds for which it holds."""


def results_of(kind):
    """Return the names in PINNED that hold for *kind*."""
    use = claim_rules.use_of_task(kind)
    traits, holding = kinds.traits_of(kind), kinds.holding_of(kind)
    resource, reading = traits.resource or Resource("", "", None), traits.reads or Reading("", "")
    purpose = holding.needs_whole_disks
    projects = {project_of_task(kind, subject) for subject in ("web", "shop_web")}
    results = {
        "holds no VM": traits.holds is None,
        f"reads as {reading.reader} the VM in {reading.id_at}": reading.reader,
        "takes no slot in the queue": not traits.takes_slot,
        "runs despite a pending rollback": holding.despite_rollback,
        f"claims as {use.value}": use is not claim_rules.Use.CHANGE,
        "runs beside a view": not holding.displaces_view,
        "runs although QEMU keeps a view": holding.runs_with_hung_qemu,
        "yields to fail-over": claim_rules.yields_to_failover(kind),
        "keeps fail-over": claim_rules.keeps_failover(kind, None),
        "needs no pool": holding.pools == "none",
        "needs no pool that was given up": holding.pools in ("not given up", "not scrapped"),
        "gives up scrapped pools": holding.pools == "not scrapped",
        "runs while the disks are copied": not purpose or holding.pools == "none",
        f"is refused then as: {str(purpose).format('web')}": isinstance(purpose, str),
        "is cancelled without a link": "link" in traits.cancelled_without,
        "is cancelled without a pool": "pool" in traits.cancelled_without,
        "leaves the VM off": holding.leaves_vm_off,
        "ends the guest": holding.ends_guest,
        "starts the guest": holding.starts_guest,
        "runs on an unfit guest": holding.ends_guest or holding.pools == "none",
        "needs a pause to last": holding.relies_on_pause,
        "hands the VM over": holding.hands_over,
        "sends the VM away": holding.effect == "send",
        "runs after the VM was handed over": holding.effect == "settle",
        "is part of a migration": holding.migrates,
        "may lack the VM's files": holding.may_lack_files,
        f"shows as {views._STATE_BY_EFFECT.get(holding.effect)}": holding.effect
        in views._STATE_BY_EFFECT,
        f"balancing waits for {traits.delays_balancing}": traits.delays_balancing,
        "is hidden from all members": projects == {None},
        "is hidden from members of default": projects == {None, "shop"},
        f"is about: {resource.kind.partition('_or_')[0]}": resource.kind,
        f"has the id in {resource.id_at}": resource.id_at not in ("", DERIVED_ID),
        f"makes: {resource.makes}": resource.makes,
    }
    return {name for name, holds in results.items() if holds}


@pytest.mark.parametrize("kind", KINDS)
def test_a_kind_of_task_is_treated_as_pinned(kind):
    assert results_of(kind) == {name for name, listed in PINNED.items() if kind in listed.split()}
