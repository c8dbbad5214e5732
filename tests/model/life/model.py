"""What the three sites must hold, by the manual. It does no I/O, and uses nothing of the product."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from tests.model.disk_bytes import BLOCK_BYTES, Content

HOSTS = {"main": ("node-a", "node-b", "node-c"), "dr": ("node-d",), "third": ("node-e",)}
POOLS = OWN, SHARED = "local", "team"
PROJECTS = "blog", "shop"
TAG = "prod"
DISK_BYTES = 32 * BLOCK_BYTES
_HALT = b"\xfa\xf4".ljust(510, b"\0") + b"\x55\xaa"
"""A boot sector, for the few steps that start a VM."""
IMAGES = {name: (_HALT + name.encode()).ljust(DISK_BYTES, b"\0") for name in ("base", "blog_gold")}
SHARES = {"default": (), "blog": ("base",), "shop": ("base", "blog_gold")}
"""The images that each project lists at first."""


def project_of(name: str) -> str:
    return name.rpartition("_")[0] or "default"


def short(name: str) -> str:
    return name.rpartition("_")[2]


def full(project: str, name: str) -> str:
    return name if project == "default" else f"{project}_{name}"


@dataclass(frozen=True)
class Descent:
    """What a restored VM has of those that it comes from. Only the site of the restore knows it."""

    ancestors: frozenset[str] = frozenset()
    replaced: frozenset[str] = frozenset()
    """The ancestors whose guest it still is, unlike a copy for a drill."""
    backups: frozenset[str] = frozenset()


@dataclass(eq=False, repr=False)
class Vm:
    """Values are replaced and never changed, so a shallow copy keeps a moment of its life."""

    id: str
    name: str
    site: Site
    node: str
    disks: dict[str, Content]
    pools: dict[str, str]
    tags: tuple[str, ...] = ()
    descent: Descent = Descent()
    origin: str = ""
    """The id of its first ancestor, at whichever site."""
    guest: str = ""
    """The id of the first ancestor whose guest it still is, which it also tells other sites."""
    managed_by: str | None = None
    former_names: tuple[str, ...] = ()
    taken_at: float = 0.0
    """When it failed over to its present node."""
    peer: Vm | None = None
    """The VM that its firewall names, as it was when the rule was set."""

    @property
    def project(self) -> str:
        return project_of(self.name)

    def replaces(self, id: str) -> bool:
        return id in self.descent.replaced if self.descent.ancestors else id == self.guest

    def rename(self, name: str) -> None:
        self.former_names = tuple(n for n in (*self.former_names, self.name) if n != name)[-8:]
        self.managed_by = self.managed_by if project_of(name) == self.project else None
        self.name = name

    def __repr__(self) -> str:
        return f"{self.name}({self.id[:8]})@{self.site}/{self.node}"


@dataclass(eq=False)
class Kept:
    """A backup or an entry of the trash."""

    id: str
    vm: Vm
    backups: frozenset[str] = field(repr=False)
    """Those that the VM had at that time."""
    reason: str | None = None
    """The schedule of a backup, or why it is in the trash."""


@dataclass
class Named:
    """A VM's place in a protection or a schedule, which outlasts the VM."""

    name: str
    is_way_back: bool = False
    pool_map: dict[str, str] = field(default_factory=dict)


@dataclass(eq=False)
class Copy:
    vm: Vm
    """As of the latest round; its site is the sender."""
    holders: list[Site] = field(repr=False)
    due_at: float = field(repr=False)
    """The latest round cannot have begun earlier."""
    state: str = "ok"
    """ok, locked, or why it has ended."""


class Site:
    def __init__(self, name: str) -> None:
        self.name, self.nodes = name, HOSTS[name]
        self.vms: dict[str, Vm] = {}
        self.away: dict[str, tuple[Vm, Site]] = {}
        """Each VM as it left, and where it went."""
        self.disowned: dict[str, tuple[Vm, Site]] = {}
        """The VMs that were away when their project was deleted."""
        self.trash: list[Kept] = []
        self.backups: list[Kept] = []
        self.outline: list[Vm] = []
        """Its VMs at the time of the last backup."""
        self.scheduled: dict[str, Named] = {}
        self.protected: dict[Site, dict[str, Named]] = {}
        self.protects_tag: set[Site] = set()
        self.held: dict[tuple[Site, str], Copy] = {}
        """By sender and VM."""
        self.shares = dict(SHARES)
        self.founded = dict.fromkeys(PROJECTS, 0.0)

    def __repr__(self) -> str:
        return self.name

    @property
    def partners(self) -> list[Site]:
        return [*self.protected]

    def named(self, name: str) -> Vm | None:
        return next((vm for vm in self.vms.values() if vm.name == name), None)

    @property
    def listed_away(self) -> list[Vm]:
        """A VM of this site hides those of its name that are away."""
        return [vm for vm, _ in self.away.values() if not self.named(vm.name)]

    def may_use(self, project: str, image: str) -> bool:
        return project_of(image) == project or image in self.shares[project]

    def holders(self, vm: Vm) -> list[Site]:
        tagged = self.protects_tag if TAG in vm.tags else ()
        return [site for site, named in self.protected.items() if vm.id in named or site in tagged]

    def schedules(self, vm: Vm) -> list[str]:
        covers = {
            "named": vm.id in self.scheduled,
            "shop_all": vm.project == "shop",
            "tagged": TAG in vm.tags,
        }
        return [name for name in covers if covers[name]]

    def own_backups(self, vm: Vm) -> list[Kept]:
        return [
            backup
            for backup in self.backups
            if backup.vm.id == vm.id
            or (backup.id in vm.descent.backups and backup.vm.project == vm.project)
        ]

    def keep(self, vm: Vm, id: str = "", reason: str | None = None) -> Kept:
        own = {backup.id for backup in self.backups if backup.vm.id == vm.id}
        return Kept(id, replace(vm), vm.descent.backups | own | {id}, reason)

    def add_backup(self, vm: Vm, id: str, schedule: str | None = None) -> Kept:
        self.backups.append(self.keep(vm, id, schedule))
        self.outline = [replace(vm) for vm in self.vms.values()]
        return self.backups[-1]

    def remove(self, vm: Vm, *, trash: bool) -> None:
        del self.vms[vm.id]
        self.trash += [self.keep(vm, reason="delete")] if trash else []

    def heir(self, id: str, name: str) -> Vm | None:
        """Return the VM that was restored in place of a deleted one."""
        if (namesake := self.named(name)) and id in (
            namesake.descent.ancestors or {namesake.guest}
        ):
            return namesake
        beside = (vm for vm in self.vms.values() if vm.project == project_of(name))
        heirs = [vm for vm in beside if vm.replaces(id)]
        return heirs[0] if len(heirs) == 1 else None

    def follow(self, named: dict[str, Named]) -> None:
        """Without an heir, any VM will do that was restored under the name."""
        restored = {vm.name: vm for vm in self.vms.values() if vm.descent.replaced}
        for id, entry in [*named.items()]:
            if id in self.vms:
                entry.name = self.vms[id].name
            elif id in self.away:
                continue
            elif vm := self.heir(id, entry.name) or restored.get(entry.name):
                named.setdefault(vm.id, named.pop(id)).name = vm.name

    def ask_former_sender(self, vm: Vm, *, for_round: bool) -> None:
        """Learn why *vm* comes from another site than its ended copy did, unless that is plain."""
        _, went_to = (self.away | self.disowned).get(vm.id, (None, None))
        if went_to is vm.site or (vm.site, vm.id) in self.held:
            return
        for copy in self.held.values():
            is_expected = for_round and vm.site in copy.holders
            if (copy.vm.id, copy.state) == (vm.id, "unprotected") and not is_expected:
                copy.state = "moved"

    def give(self, vm: Vm, to: Site, node: str, chosen: dict[str, str]) -> None:
        """By a switch, a promotion or a migration. *chosen* is the operator's map of pools."""
        holders, entry = self.holders(vm), self.protected[to].get(vm.id)
        pool_map = (entry.pool_map if entry else {}) | chosen
        self.away[vm.id] = replace(self.vms.pop(vm.id)), to
        old = replace(vm, tags=()) if self.protects_tag else vm
        self.trash.append(self.keep(old, reason="fail-over"))
        for site in holders:
            site.held[self, vm.id].state = "locked" if site is to else "moved"
        if (history := self.held.get((to, vm.id))) and history.state == "locked":
            history.state = "unprotected"  # Unless a round comes.
        for named in self.protected.values():
            if vm.id in named and named[vm.id].is_way_back:
                del named[vm.id]
        to.disowned.pop(vm.id, None)
        former, went_to = to.away.pop(vm.id, (None, None))
        former = former if went_to is self else None
        vm.pools = {
            disk: former.pools[disk] if former and pool not in chosen else pool_map.get(pool, pool)
            for disk, pool in vm.pools.items()
        }
        known = former or Vm(vm.id, vm.name, to, node, {}, {})
        known.rename(vm.name)
        vm.descent, vm.former_names = known.descent, known.former_names
        vm.managed_by = known.managed_by
        vm.site, vm.node, vm.taken_at, to.vms[vm.id] = to, node, 0.0, vm
        if to in holders and self not in to.holders(vm):
            back = {here: there for there, here in pool_map.items()}
            to.protected[self][vm.id] = Named(vm.name, True, back)


class Model:
    def __init__(self) -> None:
        self.sites = [Site(name) for name in HOSTS]
        for site in self.sites:
            site.protected = {other: {} for other in self.sites if other is not site}

    @property
    def vms(self) -> list[Vm]:
        return [vm for site in self.sites for vm in site.vms.values()]

    def settle(self, began: float) -> None:
        """Do what the sites do by themselves after a step that *began* then."""
        for site in self.sites:
            for named in (site.scheduled, *site.protected.values()):
                site.follow(named)
        for site in self.sites:
            for (sender, id), copy in site.held.items():
                if copy.state == "ok" and id not in sender.vms:
                    copy.state = "deleted"
                elif copy.state == "ok" and site not in sender.holders(sender.vms[id]):
                    copy.state = "unprotected"
        for vm in self.vms:
            for site in (holders := vm.site.holders(vm)):
                site.ask_former_sender(vm, for_round=True)
                old = site.held.get((vm.site, vm.id))
                if not old or (old.state, old.vm.name, old.holders) != ("ok", vm.name, holders):
                    site.held[vm.site, vm.id] = Copy(replace(vm), holders, began)
