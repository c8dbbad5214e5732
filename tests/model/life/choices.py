"""Chooses the next steps. A choice that the sites offer nothing for takes none."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import permutations
from typing import Any, TypeVar

from tests.model.life import backup_steps, project_steps, site_steps, vm_steps
from tests.model.life.model import IMAGES, POOLS, PROJECTS, SHARED, TAG, Site, Vm, full, short
from tests.model.life.operators import Operator

NAMES = "web", "db", "mail"
MOST_VMS = 8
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
    "allow_peer": 3,
    "fail_over": 1,
    "back_up": 7,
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
    "replace_project": 1,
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
        vm_steps.create(self._operator, site, name, node, *self._some(POOLS), image=image)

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
        vm = self._vm()
        disk = self._any(vm.disks)
        vm_steps.move_disk(self._operator, vm, disk, self._any({*POOLS} - {vm.pools[disk]}))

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
        vm_steps.delete(operator, vm, trash=self._maybe())
        if (backups := vm.site.own_backups(vm)) and self._maybe():
            backup_steps.restore(operator, self._any(backups), vm.name)
        elif self._maybe(0.25):
            new = vm_steps.create(operator, vm.site, vm.name, vm.node, *vm.pools.values())
            if vm.tags:
                vm_steps.tag(operator, new, TAG)

    def allow_peer(self) -> None:
        pairs = (pair for site in self._model.sites for pair in permutations(site.vms.values(), 2))
        vm, peer = self._any((a, b) for a, b in pairs if a.project == b.project)
        vm_steps.allow_peer(self._operator, vm, peer)

    def fail_over(self) -> None:
        operator, main = self._operator, self._model.sites[0]
        able = [vm for vm in main.vms.values() if vm_steps.can_fail_over(operator, vm)]
        if not able and not main.named(name := self._name(main, self._project())):
            able = [vm_steps.create(operator, main, name, self._any(main.nodes), SHARED)]
        vm_steps.fail_over(operator, self._any(able))

    # --- Backups and the trash ---------------------------------------------------------------------

    def back_up(self) -> None:
        backup_steps.back_up(self._operator, self._vm())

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
        vm_steps.write(operator, vm)
        backup_steps.restore_in_place(operator, vm)
        if (trash := vm.site.trash) and trash[-1].reason == "restore":
            if self._maybe():
                backup_steps.undo_restore(operator, vm, trash[-1])
            backup_steps.purge(operator, trash[-1])

    def restore_all(self) -> None:
        site = self._any(site for site in self._model.sites if site.backups)
        for vm in [vm for vm in site.vms.values() if site.own_backups(vm) and self._maybe()]:
            vm_steps.delete(self._operator, vm)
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
            if vm.id in named and not (vm.tags and site in vm.site.protects_tag)
        )
        site_steps.unprotect(self._operator, vm, at)

    def protect_tag(self) -> None:
        site = self._vm().site
        to = self._any(site.partners)
        take = site_steps.unprotect_tag if to in site.protects_tag else site_steps.protect_tag
        take(self._operator, site, to)

    def discard(self) -> None:
        copies = ((site, copy) for site in self._model.sites for copy in site.held.values())
        site_steps.discard(self._operator, *self._any(copies))

    def _protected(self) -> tuple[Site, Site, list[Vm]]:
        site, to = self._any((vm.site, to) for vm in self._model.vms for to in vm.site.holders(vm))
        return site, to, [vm for vm in site.vms.values() if to in site.holders(vm)]

    def switch(self) -> None:
        _, to, vms = self._protected()
        site_steps.switch(self._operator, to, *self._some(vms))

    def migrate_to_site(self) -> None:
        vm = self._vm()
        to = self._any(vm.site.partners)
        site_steps.migrate_to_site(self._operator, vm, to, self._any(to.nodes))

    def promote(self) -> None:
        lost, site, vms = self._protected()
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
        project_steps.apply(self._operator, site, project, *self._some(NAMES), prune=self._maybe())

    def replace_project(self) -> None:
        operator, site = self._operator, self._any(self._model.sites)
        for vm in [*site.vms.values()]:
            if vm.project == "blog" or "blog_gold" in vm_steps.images_of(operator, vm):
                vm_steps.delete(operator, vm)
        if site.trash:
            backup_steps.purge(operator, *site.trash)
        project_steps.replace_project(operator, site, "blog")
