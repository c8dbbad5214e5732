"""Chooses the next steps. A choice that the sites offer nothing for takes none."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import asdict, replace
from itertools import permutations
from typing import Any, TypeVar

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
from tests.model.life.model import (
    BACKEND,
    IMAGES,
    OWN,
    POOLS,
    PROJECTS,
    SHARED,
    TAG,
    USER,
    Settings,
    Site,
    Vm,
    full,
    short,
)
from tests.model.life.operators import Operator
from tests.model.life.promises import KINDS, would_fail_over

NAMES = "web", "db", "mail"
MOST_VMS = 8
WEEK_SECONDS = 7 * 86400
WEIGHTS = {
    "create": 10,
    "write": 6,
    "tag": 5,
    "rename": 7,
    "move_to_project": 6,
    "move_disk": 3,
    "migrate": 4,
    "clone": 3,
    "delete": 7,
    "configure": 12,
    "relate": 8,
    "publish": 5,
    "close_port": 3,
    "allow_peer": 4,
    "change_nics": 2,
    "outgrow": 1,
    "change_disks": 3,
    "snapshot": 3,
    "restore_snapshot": 3,
    "fail_over": 1,
    "back_up": 7,
    "delete_backup": 2,
    "schedule": 3,
    "night": 1,
    "restore": 5,
    "restore_live": 1,
    "restore_in_place": 2,
    "restore_all": 2,
    "restore_from_trash": 4,
    "purge": 1,
    "protect": 8,
    "unprotect": 2,
    "protect_tag": 3,
    "discard": 2,
    "switch": 7,
    "migrate_to_site": 3,
    "promote": 3,
    "share": 2,
    "apply": 4,
    "recreate": 2,
    "replace_project": 1,
    "claim": 1,
    "pause": 1,
    "restore_records": 2,
}
_T = TypeVar("_T")


class NothingToChooseError(Exception):
    pass


class Choices:
    """No choice depends on the order of ids, which differ from run to run."""

    def __init__(self, operator: Operator, only: Collection[str] = ()) -> None:
        self._operator, self._model, self._random = operator, operator.model, operator.random
        kinds = {*only, "create", "delete"} if only else WEIGHTS
        self._cards = [
            kind for kind, count in WEIGHTS.items() if kind in kinds for _ in range(count)
        ]
        self._deck: list[str] = []

    def take_any(self) -> None:
        if not 3 <= len(self._model.vms) <= MOST_VMS:
            kind = "delete" if len(self._model.vms) > MOST_VMS else "create"
        else:
            self._deck = self._deck or self._random.sample(self._cards, len(self._cards))
            kind = self._deck.pop()
        with suppress(NothingToChooseError):
            getattr(self, kind)()

    def _any(self, options: Iterable[_T]) -> _T:
        if not (options := [*options]):
            raise NothingToChooseError
        return self._random.choice(options)

    def _some(self, options: Collection[_T]) -> list[_T]:
        return self._random.sample([*options], self._any(range(1, min(len(options), 2) + 1)))

    def _maybe(self, chance: float = 0.5) -> bool:
        return self._random.random() < chance

    def _vm(self) -> Vm:
        return self._any(self._model.vms)

    def _project(self) -> str:
        return self._any(("default", *PROJECTS))

    def _name(self, site: Site, project: str) -> str:
        """Return one of the few names, which is seldom taken, or the beginning of a VM's id."""
        if site.vms and self._maybe(0.15):
            return full(project, self._any(site.vms)[:4])
        names = [full(project, name) for name in NAMES]
        return self._any(name for name in names if not site.named(name) or self._maybe(0.2))

    # --- VMs ---------------------------------------------------------------------------------------

    def create(self) -> None:
        site, project = self._any([self._model.sites[0], *self._model.sites]), self._project()
        image = self._any(image for image in IMAGES if site.may_use(project, image))
        name, node = self._name(site, project), self._any(site.nodes)
        pools, network = self._some(POOLS), self._any((USER, USER, BACKEND))
        vm_steps.create(self._operator, site, name, node, *pools, image=image, network=network)

    def _create_beside(self, vm: Vm, network: str = USER) -> Vm:
        """Return a new VM of the same project and node."""
        names = (full(vm.project, name) for name in NAMES)
        name = self._any(name for name in names if not vm.site.named(name))
        pool = self._any(POOLS)
        new = vm_steps.create(self._operator, vm.site, name, vm.node, pool, network=network)
        return self._any(filter(None, [new]))

    def _in_network(self) -> Vm:
        vms = [vm for vm in self._model.vms if vm.nic.network == BACKEND]
        return self._any(vms or [self._create_beside(self._vm(), BACKEND)])

    def _delete(self, vm: Vm, *, trash: bool = False) -> None:
        if vm.settings.protect:
            if self._maybe():
                vm_steps.delete(self._operator, vm, trash=trash)
            setting_steps.configure(self._operator, vm, protect=False)
        vm_steps.delete(self._operator, vm, trash=trash)

    def write(self) -> None:
        vm_steps.write(self._operator, self._vm())

    def tag(self) -> None:
        vm = self._vm()
        vm_steps.tag(self._operator, vm, *(() if vm.tags else (TAG,)))

    def rename(self) -> None:
        vm = self._vm()
        if (name := self._name(vm.site, vm.project)) != vm.name:
            vm_steps.rename(self._operator, vm, name)

    def move_to_project(self) -> None:
        vm = self._vm()
        project = self._any(name for name in vm.site.shares if name != vm.project)
        vm_steps.move_to_project(self._operator, vm, full(project, short(vm.name)))

    def move_disk(self) -> None:
        vm = self._any(vm for vm in self._model.vms if not vm.why_unfit())
        self._delete_snapshots(vm)
        disk = self._any(vm.disks)
        disk_steps.move_disk(self._operator, vm, disk, self._any({*POOLS} - {vm.pools[disk]}))

    def migrate(self) -> None:
        vm = self._any(self._model.sites[0].vms.values())
        node = self._any(node for node in vm.site.nodes if node != vm.node)
        vm_steps.migrate(self._operator, vm, node)

    def clone(self) -> None:
        vm = self._vm()
        name = self._name(vm.site, self._any((vm.project, self._project())))
        if copy := vm_steps.clone(self._operator, vm, name):
            vm_steps.write(self._operator, copy)

    def delete(self) -> None:
        """Often its name is used again at once, by a new VM or a restored one."""
        operator, vm = self._operator, self._vm()
        self._delete(vm, trash=(trash := self._maybe(0.6)))
        if trash and self._maybe(0.4):
            backup_steps.restore_from_trash(operator, vm.site.trash[-1], vm.name)
        elif (backups := vm.site.own_backups(vm)) and self._maybe():
            backup_steps.restore(operator, self._any(backups), vm.name)
        elif self._maybe(0.25):
            new = vm_steps.create(operator, vm.site, vm.name, vm.node, *[*vm.pools.values()][:2])
            if new and vm.tags:
                vm_steps.tag(operator, new, TAG)

    def fail_over(self) -> None:
        operator, main = self._operator, self._model.sites[0]
        restart = Settings(on_node_loss="restart")
        able = [
            vm
            for vm in main.vms.values()
            if not vm.settings.replicate_seconds and not replace(vm, settings=restart).why_unfit()
        ]
        if not able and not main.named(name := self._name(main, self._project())):
            able = [vm_steps.create(operator, main, name, self._any(main.nodes), SHARED)]
        vm = self._any(filter(None, able))
        setting_steps.configure(operator, vm, on_node_loss="restart", autostart="last")
        for other in main.vms.values():
            plain = Settings(protect=other.settings.protect)
            if other is not vm and other.node == vm.node and other.settings != plain:
                setting_steps.configure(operator, other, **asdict(plain))
        if would_fail_over(vm):
            vm_steps.fail_over(operator, vm)

    # --- What is asked for a VM --------------------------------------------------------------------

    def configure(self) -> None:
        vm = self._vm()
        now, is_local = vm.settings, OWN in vm.pools.values()
        replica = {"replicate_seconds": 0 if now.replicate_seconds else WEEK_SECONDS}
        failover = {"on_node_loss": "wait" if now.on_node_loss == "restart" else "restart"}
        changes = (
            {"protect": not now.protect},
            {"autostart": "last" if now.autostart == "always" else "always"},
            failover,
            replica,
            failover | (replica if is_local else {}),
        )
        setting_steps.configure(self._operator, vm, **self._any(changes))

    def _neighbours(self, vm: Vm) -> list[Vm]:
        return [v for v in vm.site.vms.values() if v is not vm and v.project == vm.project]

    def relate(self) -> None:
        vm, setting = self._vm(), self._any(("after", *KINDS))
        if setting in vm.references:
            setting_steps.relate(self._operator, vm, setting, None)
        else:
            other = self._any(self._neighbours(vm) or [self._create_beside(vm)])
            if setting not in other.references:
                setting_steps.relate(self._operator, vm, setting, other)

    def publish(self) -> None:
        vm = self._vm()
        setting_steps.publish(self._operator, vm, is_published=not vm.nic.port or self._maybe())

    def close_port(self) -> None:
        vm = self._in_network()
        if vm.nic.is_closed:
            setting_steps.reset_firewall(self._operator, vm)
        else:
            self._close_port(vm)

    def _close_port(self, vm: Vm) -> None:
        if not vm.nic.port:
            setting_steps.publish(self._operator, vm)
        if not vm.nic.is_closed:
            setting_steps.close_port(self._operator, vm)

    def allow_peer(self) -> None:
        vm = self._in_network()
        peers = [other for other in self._neighbours(vm) if other.nic.network == BACKEND]
        peer = self._any(peers or [self._create_beside(vm, BACKEND)])
        if not vm.peer or vm.peer.id != peer.id:
            setting_steps.allow_peer(self._operator, vm, peer)

    def change_nics(self) -> None:
        """The VM ends with one NIC in its former network, which may be a new one."""
        operator, vms = self._operator, self._model.vms
        peers = [vm for vm in vms if any(v.peer and v.peer.id == vm.id for v in vms)]
        vm = self._any([*vms, *peers * 3])
        nic_steps.add_nic(operator, vm)
        if self._maybe(0.3):
            self._delete(vm, trash=True)
            vm = backup_steps.restore_from_trash(operator, vm.site.trash[-1], vm.name)
        elif len(vm.site.nodes) > 1 and self._maybe():
            vm_steps.migrate(operator, vm, self._any(n for n in vm.site.nodes if n != vm.node))
        # A site that it has left would give it back the NIC that it had there.
        has_left = any(vm.id in site.away | site.disowned for site in self._model.sites)
        if not has_left and self._maybe(0.7):
            self._delete_snapshots(vm)  # They would bring the former NIC back.
            self._remove_first_nic(vm)
            if not (vm.peer or vm.nic.is_closed) and self._maybe():
                setting_steps.publish(operator, vm)
            nic_steps.add_nic(operator, vm)
            self._remove_first_nic(vm)
        else:
            nic_steps.remove_nic(operator, vm, vm.second_nic)

    def _remove_first_nic(self, vm: Vm) -> None:
        if vm.nic.port:
            nic_steps.remove_nic(self._operator, vm, vm.nic)
            setting_steps.publish(self._operator, vm, is_published=False)
        nic_steps.remove_nic(self._operator, vm, vm.nic)

    def outgrow(self) -> None:
        vms = [vm for vm in self._model.vms if vm.settings.recovery == Settings().recovery]
        vm, neighbour = self._any(
            (a, b)
            for a, b in permutations(vms, 2)
            if a.node == b.node and (not a.nic.port or a.nic.port != b.nic.port)
        )
        setting_steps.outgrow(self._operator, vm, neighbour)
        # A round that was sent while it ran would have a promotion start it.
        vm_steps.write(self._operator, vm)

    # --- Disks and snapshots -----------------------------------------------------------------------

    def _delete_snapshots(self, vm: Vm) -> None:
        for name in vm.snapshots:
            disk_steps.delete_snapshot(self._operator, vm, name)

    def _empty_trash_of(self, vm: Vm) -> None:
        """Undo a restore, perhaps. The model keeps no entry of an existing VM for longer."""
        trash = vm.site.trash
        if trash and trash[-1].reason == "restore" and self._maybe():
            vm_steps.write(self._operator, vm)  # Or there may be nothing to keep in the trash.
            backup_steps.undo_restore(self._operator, vm, trash[-1])
        if trash and trash[-1].reason in ("restore", "disk-remove"):
            backup_steps.purge(self._operator, trash[-1])

    def change_disks(self) -> None:
        vm = self._any(vm for vm in self._model.vms if not vm.why_unfit())
        if len(vm.disks) == 1:
            disk_steps.add_disk(self._operator, vm, self._any(POOLS))
        else:
            self._delete_snapshots(vm)
            vm_steps.write(self._operator, vm)  # The trash keeps no disk that was never written.
            disk_steps.remove_disk(self._operator, vm, [*vm.disks][-1])
            self._empty_trash_of(vm)

    def snapshot(self) -> None:
        vm = self._vm()
        if vm.snapshots:
            self._delete_snapshots(vm)
        else:
            disk_steps.snapshot(self._operator, vm)

    def restore_snapshot(self) -> None:
        operator, vm = self._operator, self._vm()
        name = self._any(vm.snapshots or [disk_steps.snapshot(operator, vm)])
        if len(vm.disks) < 3 and self._maybe():
            disk_steps.add_disk(operator, vm, vm.pools["root"])
        vm_steps.write(operator, vm)
        disk_steps.restore_snapshot(operator, vm, name, discard=self._maybe(0.3))
        self._empty_trash_of(vm)

    # --- Backups and the trash ---------------------------------------------------------------------

    def back_up(self) -> None:
        backup_steps.back_up(self._operator, self._vm())

    def delete_backup(self) -> None:
        """Often the others of its VM follow, in any order."""
        first = self._any(backup for site in self._model.sites for backup in site.backups)
        others = [b for b in first.vm.site.backups if b.vm.id == first.vm.id and b is not first]
        self._random.shuffle(others)
        for backup in (first, *(others[:3] if self._maybe() else ())):
            backup_steps.delete_backup(self._operator, backup)

    def schedule(self) -> None:
        site = self._vm().site
        backup_steps.schedule(self._operator, site, *self._some(site.vms.values()))

    def night(self) -> None:
        site = self._any(vm.site for vm in self._model.vms if vm.site.schedules(vm))
        backup_steps.night(self._operator, site)

    def _restored_name(self, old: Vm, project: str) -> str:
        keeps_name = self._maybe(0.1 if old.site.named(old.name) else 0.7)
        return old.name if keeps_name else self._name(old.site, project)

    def restore(self) -> None:
        backup = self._any(backup for site in self._model.sites for backup in site.backups)
        name = self._restored_name(backup.vm, self._any((backup.vm.project, self._project())))
        backup_steps.restore(self._operator, backup, name, self._any((None, None, *POOLS)))

    def restore_live(self) -> None:
        backup = self._any(backup for site in self._model.sites for backup in site.backups)
        if not backup.vm.site.named(name := self._restored_name(backup.vm, backup.vm.project)):
            # A round that was sent while it ran would have a promotion start it.
            vm_steps.write(self._operator, backup_steps.restore_live(self._operator, backup, name))

    def restore_in_place(self) -> None:
        def has_backups_or_namesakes(vm: Vm) -> bool:
            return any(vm.site.own_backups(vm) or b.vm.name == vm.name for b in vm.site.backups)

        operator, vm = self._operator, self._any(filter(has_backups_or_namesakes, self._model.vms))
        self._delete_snapshots(vm)
        vm_steps.write(operator, vm)
        backup_steps.restore_in_place(operator, vm)
        self._empty_trash_of(vm)

    def restore_all(self) -> None:
        site = self._any(site for site in self._model.sites if site.backups)
        for vm in [vm for vm in site.vms.values() if site.own_backups(vm) and self._maybe()]:
            self._delete(vm)
        backup_steps.restore_all(self._operator, site)

    def restore_from_trash(self) -> None:
        kept = self._any(kept for site in self._model.sites for kept in site.trash[-3:])
        name = self._restored_name(kept.vm, kept.vm.project)
        backup_steps.restore_from_trash(self._operator, kept, name)

    def purge(self) -> None:
        backup_steps.purge(
            self._operator, *self._any(s.trash for s in self._model.sites if s.trash)
        )

    # --- Sites -------------------------------------------------------------------------------------

    def protect(self) -> None:
        vm = self._vm()
        site_steps.protect(self._operator, vm, self._any(vm.site.partners))

    def unprotect(self) -> None:
        vm, at = self._any(
            (vm, site)
            for vm in self._model.vms
            for site, named in vm.site.protected.items()
            if vm.id in named and not vm.site.copies_tag(vm, site)
        )
        site_steps.unprotect(self._operator, vm, at)

    def protect_tag(self) -> None:
        site = self._vm().site
        to = self._any(site.partners)
        if to in site.protects_tag:
            site_steps.unprotect_tag(self._operator, site, to)
        else:
            site_steps.protect_tag(self._operator, site, to, self._any((None, *PROJECTS)))

    def discard(self) -> None:
        copies = ((site, copy) for site in self._model.sites for copy in site.held.values())
        site_steps.discard(self._operator, *self._any(copies))

    def _protected(self) -> tuple[Site, Site, list[Vm]]:
        site, to = self._any((vm.site, to) for vm in self._model.vms for to in vm.site.holders(vm))
        return site, to, [vm for vm in site.vms.values() if to in site.holders(vm)]

    def switch(self) -> None:
        _, to, vms = self._protected()
        vms = [vm for vm in vms if not to.has_clash(vm)]
        site_steps.switch(self._operator, to, *self._some(vms))

    def migrate_to_site(self) -> None:
        vm = self._vm()
        to = self._any(site for site in vm.site.partners if not site.has_clash(vm))
        site_steps.migrate_to_site(self._operator, vm, to, self._any(to.nodes))

    def promote(self) -> None:
        lost, site, vms = self._protected()
        if any(to.has_clash(vm) for vm in lost.vms.values() for to in lost.holders(vm)):
            raise NothingToChooseError
        vm = self._any(vms)
        selections = [{"all": True}, {"vms": [vm.name]}, *({"tags": [tag]} for tag in vm.tags)]
        request: dict[str, Any] = self._any(selections)
        if self._maybe(0.3):
            request["pool_map"] = {vm.pools["root"]: self._any({*POOLS} - {vm.pools["root"]})}
        second = [(other, {"all": True}) for other in lost.partners if other is not site]
        site_steps.promote(self._operator, lost, (site, request), *second[: self._maybe(0.7)])

    # --- Projects ----------------------------------------------------------------------------------

    def share(self) -> None:
        site, project = self._vm().site, self._any(("default", "shop"))
        images = sorted({*site.shares[project]} ^ {"blog_gold"})
        project_steps.share(self._operator, site, project, *images)

    def apply(self) -> None:
        site, project = self._any(self._model.sites), self._vm().project
        names = [name for name in NAMES if not self._is_avoided(site, full(project, name))]
        project_steps.apply(self._operator, site, project, *self._some(names), prune=self._maybe())

    def _is_avoided(self, site: Site, name: str) -> bool:
        """A new VM of that name may then find no node."""
        references = (vm.references.get("away_from") for vm in site.vms.values())
        return any(reference.name == name for reference in references if reference)

    def recreate(self) -> None:
        """From ``vm show --yaml``, if nothing but the file decides what the new VM is like."""
        operator, vm = self._operator, self._in_network()
        site, images = vm.site, vm_steps.images_of(operator, vm)
        absent = [*(left for left, _ in site.away.values()), *(c.vm for c in site.held.values())]
        is_plain = not (vm.origin or vm.references or vm.why_unfit() or vm.settings.protect)
        is_wanted = self._is_avoided(site, vm.name) or any(v.name == vm.name for v in absent)
        if is_plain and not is_wanted and images and site.may_use(vm.project, images[0]):
            self._close_port(vm)
            project_steps.print_file(operator, vm)
            vm_steps.delete(operator, vm)
            project_steps.apply_printed(operator, vm, images[0])

    def replace_project(self) -> None:
        operator, site = self._operator, self._any(self._model.sites)
        for vm in [*site.vms.values()]:
            if vm.project == "blog" or "blog_gold" in vm_steps.images_of(operator, vm):
                self._delete(vm)
        if site.trash:
            backup_steps.purge(operator, *site.trash)
        for at in [at for at, project in site.protects_tag.items() if project == "blog"]:
            site_steps.unprotect_tag(operator, site, at)
        project_steps.replace_project(operator, site, "blog")

    def claim(self) -> None:
        backups = (backup for site in self._model.sites for backup in site.backups)
        backup_steps.claim(self._operator, self._any(b for b in backups if b.is_unowned))

    # --- The cluster's records ---------------------------------------------------------------------

    def pause(self) -> None:
        operator, vm = self._operator, self._vm()
        name = self._any(vm.site.schedules(vm))
        record_steps.pause_schedule(operator, vm.site, name)
        with suppress(NothingToChooseError):
            self._any((self.tag, self.move_to_project, self.delete))()
        record_steps.resume_schedule(operator, vm.site, name)

    def restore_records(self) -> None:
        operator, site = self._operator, self._vm().site
        saved, names = record_steps.save_records(operator, site), sorted(site.all_schedules)
        for name in names if self._maybe(0.4) else self._some(names):
            record_steps.delete_schedule(operator, site, name)
        record_steps.remove_target(operator, site)
        for to in (to for to in site.partners if to in site.protects_tag and self._maybe()):
            site_steps.unprotect_tag(operator, site, to)
        if self._maybe(0.3):
            self._delete(self._any(site.vms.values()), trash=True)
        record_steps.restore_records(operator, saved)
        if not site.has_target:
            record_steps.add_target(operator, site)
        for name in sorted(site.paused):
            record_steps.resume_schedule(operator, site, name)
