"""Short lives, each of which once went wrong. They can follow each other in this order."""

from __future__ import annotations

from tests.model.life import (
    backup_steps,
    disk_steps,
    nic_steps,
    project_steps,
    record_steps,
    setting_steps,
    site_steps,
    vm_steps,
)
from tests.model.life.model import BACKEND, OWN, SHARED, TAG
from tests.model.life.operators import Operator


def names(operator: Operator) -> None:
    main = operator.model.sites[0]
    first = vm_steps.create(operator, main, "blog_web", "node-a", OWN)
    second = vm_steps.create(operator, main, first.id[:4], "node-b", OWN)
    vm_steps.delete(operator, second)
    vm_steps.delete(operator, first)


def new_team(operator: Operator) -> None:
    project_steps.replace_project(operator, operator.model.sites[2], "blog")


def backups(operator: Operator) -> None:
    _, dr, third = operator.model.sites
    vm = vm_steps.create(operator, third, "db", "node-e", OWN, SHARED)
    site_steps.protect(operator, vm, dr)
    site_steps.switch(operator, dr, vm)
    project_steps.apply(operator, third, "default", "db")
    backup_steps.back_up(operator, vm)
    vm_steps.move_to_project(operator, vm, "shop_db")
    vm_steps.delete(operator, vm)
    backup_steps.restore_all(operator, dr)


def lost_site(operator: Operator) -> None:
    main, dr, third = operator.model.sites
    site_steps.protect_tag(operator, main, dr)
    for name, is_deleted in (("mail", True), ("web", True), ("web", False)):
        vm = vm_steps.create(operator, main, name, "node-a", OWN)
        vm_steps.tag(operator, vm, TAG)
        if is_deleted:
            vm_steps.delete(operator, vm)
    site_steps.protect(operator, vm, third)
    site_steps.discard(operator, third, third.held[main, vm.id])
    site_steps.promote(operator, main, (dr, {"tags": [TAG]}), (third, {"all": True}))


def successor(operator: Operator) -> None:
    _, dr, third = operator.model.sites
    vm = vm_steps.create(operator, third, "shop_mail", "node-e", OWN)
    site_steps.protect(operator, vm, dr)
    backup_steps.schedule(operator, third, vm)
    backup = backup_steps.back_up(operator, vm)
    vm_steps.delete(operator, vm)
    vm = backup_steps.restore(operator, backup, vm.name)
    backup_steps.night(operator, third)
    site_steps.switch(operator, dr, vm)
    backup_steps.restore_all(operator, third)


def round_trip(operator: Operator) -> None:
    """The VM comes home by way of the third site, and what it has left behind is restored."""
    main, dr, third = operator.model.sites
    vm = vm_steps.create(operator, third, "blog_db", "node-e", OWN)
    for site in (dr, main, third):
        site_steps.protect(operator, vm, site)
        site_steps.switch(operator, site, vm)
    backup_steps.back_up(operator, vm)
    backup_steps.restore_from_trash(operator, third.trash[-1], "blog_old")


def unprotected_return(operator: Operator) -> None:
    _, dr, third = operator.model.sites
    vm = vm_steps.create(operator, third, "blog_mail", "node-e", OWN)
    vm_steps.tag(operator, vm, TAG)
    site_steps.protect_tag(operator, third, dr)
    site_steps.switch(operator, dr, vm)
    site_steps.unprotect_tag(operator, third, dr)
    site_steps.unprotect(operator, vm, third)
    site_steps.migrate_to_site(operator, vm, third, "node-e")


def return_beside_copy(operator: Operator) -> None:
    """For a moment the VM is at neither site, and its old disks are a VM that could succeed it."""
    _, dr, third = operator.model.sites
    vm = vm_steps.create(operator, dr, "git", "node-d", OWN)
    site_steps.protect(operator, vm, third)
    site_steps.switch(operator, third, vm)
    site_steps.switch(operator, dr, vm)
    backup_steps.restore_from_trash(operator, third.trash[-1], "git-old")
    site_steps.switch(operator, third, vm)


def ended_copy(operator: Operator) -> None:
    """The holder of an ended copy is not told where the VM goes, and yet takes it from there."""
    main, dr, third = operator.model.sites
    vm = vm_steps.create(operator, third, "wiki", "node-e", OWN)
    site_steps.protect(operator, vm, main)
    site_steps.unprotect(operator, vm, main)
    site_steps.migrate_to_site(operator, vm, dr, "node-d")
    site_steps.protect(operator, vm, main)


def renamed_in_file(operator: Operator) -> None:
    _, dr, third = operator.model.sites
    project_steps.apply(operator, third, "shop", "cart")
    vm_steps.rename(operator, vm := third.named("shop_cart"), "shop_till")
    project_steps.apply(operator, third, "shop", "cart", prune=True)
    site_steps.migrate_to_site(operator, vm, dr, "node-d")
    project_steps.apply(operator, third, "shop", "cart")


def second_restore(operator: Operator) -> None:
    """The VM was restored once before, at another site."""
    _, dr, third = operator.model.sites
    vm_steps.delete(operator, vm_steps.create(operator, third, "app", "node-e", OWN), trash=True)
    vm = backup_steps.restore_from_trash(operator, third.trash[-1], "app")
    site_steps.migrate_to_site(operator, vm, dr, "node-d")
    backup_steps.schedule(operator, dr, vm)
    vm_steps.delete(operator, vm, trash=True)
    backup_steps.restore_from_trash(operator, dr.trash[-1], "app-2")


def lost_host(operator: Operator) -> None:
    vm = vm_steps.create(operator, operator.model.sites[0], "shop_web", "node-c", SHARED)
    setting_steps.configure(operator, vm, on_node_loss="restart")
    vm_steps.fail_over(operator, vm)
    vm_steps.migrate(operator, vm, "node-c")


def undo(operator: Operator) -> None:
    main = operator.model.sites[0]
    vm = vm_steps.create(operator, main, "sql", "node-a", SHARED, network=BACKEND)
    other = vm_steps.create(operator, main, "crm", "node-a", OWN, network=BACKEND)
    setting_steps.configure(operator, vm, on_node_loss="restart", autostart="always")
    setting_steps.publish(operator, vm)
    setting_steps.relate(operator, other, "after", vm)
    setting_steps.allow_peer(operator, other, vm)
    vm_steps.delete(operator, vm, trash=True)
    backup_steps.restore_from_trash(operator, main.trash[-1], "sql")
    vm_steps.migrate(operator, other, "node-b")


def tag_of_project(operator: Operator) -> None:
    _, dr, third = operator.model.sites
    vm = vm_steps.create(operator, dr, "shop_pay", "node-d", OWN)
    vm_steps.tag(operator, vm, TAG)
    site_steps.protect_tag(operator, dr, third, "shop")
    vm_steps.move_to_project(operator, vm, "blog_pay")


def printed_file(operator: Operator) -> None:
    vm = vm_steps.create(operator, operator.model.sites[1], "ldap", "node-d", OWN, network=BACKEND)
    setting_steps.publish(operator, vm)
    setting_steps.close_port(operator, vm)
    project_steps.print_file(operator, vm)
    vm_steps.delete(operator, vm)
    project_steps.apply_printed(operator, vm, "base")


def protected_disk(operator: Operator) -> None:
    vm = vm_steps.create(operator, operator.model.sites[1], "files", "node-d", OWN)
    name = disk_steps.snapshot(operator, vm)
    disk_steps.add_disk(operator, vm, OWN)
    setting_steps.configure(operator, vm, protect=True)
    disk_steps.restore_snapshot(operator, vm, name)


def advised_restart(operator: Operator) -> None:
    dr = operator.model.sites[1]
    vms = (vm_steps.create(operator, dr, name, "node-d", OWN) for name in ("big", "small"))
    setting_steps.outgrow(operator, *vms)


def later_team(operator: Operator) -> None:
    main = operator.model.sites[0]
    vm = vm_steps.create(operator, main, "blog_payroll", "node-a", OWN)
    backup = backup_steps.back_up(operator, vm)
    vm_steps.delete(operator, vm)
    project_steps.replace_project(operator, main, "blog")
    backup_steps.claim(operator, backup)


def restored_records(operator: Operator) -> None:
    dr = operator.model.sites[1]
    backup_steps.back_up(operator, vm_steps.create(operator, dr, "shop_news", "node-d", OWN))
    saved = record_steps.save_records(operator, dr)
    for name in sorted(dr.all_schedules):
        record_steps.delete_schedule(operator, dr, name)
    record_steps.remove_target(operator, dr)
    record_steps.restore_records(operator, saved)
    record_steps.add_target(operator, dr)
    for name in sorted(dr.paused):
        record_steps.resume_schedule(operator, dr, name)


def last_of_each(operator: Operator) -> None:
    """A VM that has come back loses its way into the network, and then its backups, newest first."""
    main = operator.model.sites[0]
    vm = vm_steps.create(operator, main, "blog_cache", "node-a", OWN, network=BACKEND)
    other = vm_steps.create(operator, main, "blog_front", "node-b", OWN, network=BACKEND)
    setting_steps.allow_peer(operator, other, vm)
    setting_steps.publish(operator, vm)
    made = [backup_steps.back_up(operator, vm) for _ in range(2)]
    nic_steps.add_nic(operator, vm)
    vm_steps.delete(operator, vm, trash=True)
    vm = backup_steps.restore_from_trash(operator, main.trash[-1], vm.name)
    nic_steps.remove_nic(operator, vm, vm.nic)
    setting_steps.publish(operator, vm, is_published=False)
    nic_steps.remove_nic(operator, vm, vm.nic)
    nic_steps.add_nic(operator, vm)
    nic_steps.remove_nic(operator, vm, vm.nic)
    for backup in reversed(made):
        backup_steps.delete_backup(operator, backup)


def awaited_name(operator: Operator) -> None:
    """An affinity names no VM until its VM migrates to a site that has one of that name."""
    _, dr, third = operator.model.sites
    vm = vm_steps.create(operator, dr, "shop_relay", "node-d", OWN)
    other = vm_steps.create(operator, dr, "shop_front", "node-d", OWN)
    setting_steps.relate(operator, vm, "away_from", other)
    vm_steps.move_to_project(operator, vm, "relay")
    vm_steps.create(operator, third, "front", "node-e", OWN)
    site_steps.migrate_to_site(operator, vm, third, "node-e")


def dropped_port(operator: Operator) -> None:
    main, _, third = operator.model.sites
    vm = vm_steps.create(operator, third, "proxy", "node-e", OWN)
    setting_steps.publish(operator, vm)
    site_steps.migrate_to_site(operator, vm, main, "node-a")


def settings_abroad(operator: Operator) -> None:
    """A site of one node can keep neither a fail-over, nor a replica, nor two VMs apart."""
    main, dr, third = operator.model.sites
    web = vm_steps.create(operator, main, "shop_front", "node-a", SHARED)
    db = vm_steps.create(operator, main, "shop_store", "node-b", OWN)
    setting_steps.configure(operator, web, on_node_loss="restart")
    setting_steps.configure(operator, db, replicate_seconds=3600)
    setting_steps.relate(operator, web, "away_from", db)
    for vm in (web, db):
        site_steps.protect(operator, vm, dr)
    site_steps.switch(operator, dr, web, db)
    site_steps.switch(operator, main, web, db)
    site_steps.migrate_to_site(operator, web, third, "node-e")
    site_steps.migrate_to_site(operator, web, main, "node-c")


def outranked_heir(operator: Operator) -> None:
    """A VM that is restored under the original's name gets the backup that another had inherited."""
    site = operator.model.sites[2]
    vm = vm_steps.create(operator, site, "ledger", "node-e", OWN)
    backup = backup_steps.back_up(operator, vm)
    vm_steps.delete(operator, vm, trash=True)
    entry = site.trash[-1]
    vm_steps.rename(operator, backup_steps.restore(operator, backup, "ledger"), "journal")
    vm_steps.delete(operator, backup_steps.restore(operator, backup, "ledger"))
    vm_steps.delete(operator, backup_steps.restore_from_trash(operator, entry, "ledger"))
    backup_steps.restore_all(operator, site)


def twice_protected_name(operator: Operator) -> None:
    """A way back and an operator's protection both wait for a VM of one name."""
    _, dr, third = operator.model.sites
    vm = vm_steps.create(operator, third, "shop_cart", "node-e", OWN)
    site_steps.protect(operator, vm, dr)
    site_steps.switch(operator, dr, vm)
    vm_steps.delete(operator, vm)
    vm = vm_steps.create(operator, dr, "shop_cart", "node-d", OWN)
    site_steps.protect(operator, vm, third)
    vm_steps.delete(operator, vm)
    vm = vm_steps.create(operator, dr, "shop_till", "node-d", OWN)
    backup = backup_steps.back_up(operator, vm)
    vm_steps.delete(operator, vm)
    vm = backup_steps.restore(operator, backup, vm.name)
    vm_steps.rename(operator, vm, "shop_cart")
    site_steps.switch(operator, third, vm)


STORIES = {
    story.__name__: story
    for story in (
        names,
        new_team,
        later_team,
        backups,
        lost_site,
        successor,
        round_trip,
        unprotected_return,
        return_beside_copy,
        ended_copy,
        renamed_in_file,
        second_restore,
        lost_host,
        undo,
        tag_of_project,
        printed_file,
        protected_disk,
        advised_restart,
        restored_records,
        last_of_each,
        awaited_name,
        dropped_port,
        settings_abroad,
        outranked_heir,
        twice_protected_name,
    )
}
