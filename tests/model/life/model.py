"""What the three sites must hold, by the manual. It does no I/O, and uses nothing of the product."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from tests.model.disk_bytes import BLOCK_BYTES, Content

HOSTS = {"main": ("node-a", "node-b", "node-c"), "dr": ("node-d",), "third": ("node-e",)}
POOLS = OWN, SHARED = "local", "team"
PROJECTS = "blog", "shop"
TAG = "prod"
TARGET = "vault"
USER, BACKEND = "user", "backend"
"""The networks. Each site has a private one, which all its projects may use."""
GUEST_PORT = 80
UNMATCHED = "unmatched-"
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
    beside: frozenset[str] = frozenset()
    """The ancestors that still existed when it was restored."""


@dataclass(frozen=True)
class Settings:
    """As the API names them."""

    protect: bool = False
    autostart: str = "last"
    on_node_loss: str = "wait"
    replicate_seconds: int = 0

    @property
    def recovery(self) -> tuple[str, int]:
        return self.on_node_loss, self.replicate_seconds


@dataclass(frozen=True)
class Nic:
    network: str = USER
    mac: str = ""
    """Empty until the product has chosen a new one."""
    address: str | None = None
    """The product chooses it."""
    port: int = 0
    """The host's port that is published, if any."""
    is_closed: bool = False
    """Whether the firewall keeps the guest's port closed, whichever of the host's leads to it."""
    name: str = "net0"


@dataclass(frozen=True)
class Reference:
    """The other VM of a start order or an affinity."""

    name: str
    id: str | None
    serial: int
    is_dropped: bool = False
    """The deletion of that VM has taken it out of the start order, until an heir comes."""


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
    """The VM that its firewall names, as it was when the rule got it."""
    rule_serial: int = 0
    settings: Settings = Settings()
    nic: Nic = Nic()
    second_nic: Nic | None = None
    """Only for a few steps, which make no backup or clone, and take the VM to no other site."""
    relations: dict[str, Reference] = field(default_factory=dict)
    """By the setting: after, near or away_from."""
    snapshots: dict[str, Vm] = field(default_factory=dict)
    disk_ids: dict[str, int] = field(default_factory=dict)
    """Only of the disks that a backup has replaced by others of the same name."""
    rollbacks: int = 0
    home: str = ""
    """The pool of its other files, which the product chooses."""

    @property
    def project(self) -> str:
        return project_of(self.name)

    @property
    def nics(self) -> list[Nic]:
        return [self.nic, self.second_nic] if self.second_nic else [self.nic]

    @property
    def references(self) -> dict[str, Reference]:
        return {key: value for key, value in self.relations.items() if not value.is_dropped}

    def related(self, setting: str) -> Vm | None:
        reference = self.references.get(setting)
        return self.site.vms.get(reference.id) if reference else None

    def why_unfit(self) -> str:
        """Return words of the refusal if its pools rule out its fail-over or its replica."""
        states = (self, *self.snapshots.values())
        pools = {self.home, *(pool for state in states for pool in state.pools.values())}
        if self.settings.replicate_seconds:
            return "cannot have both a replica" if SHARED in pools else ""
        is_unfit = self.settings.on_node_loss == "restart" and OWN in pools
        return "cannot restart on another node" if is_unfit else ""

    def why_not_rolled_back(self, then: Vm) -> str:
        loses_disk = self.disks.keys() - then.disks.keys()
        return "is protected" if self.settings.protect and loses_disk else ""

    def roll_back(self, then: Vm) -> None:
        self.disks, self.pools, self.disk_ids = then.disks, then.pools, then.disk_ids
        self.rollbacks += 1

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
    was_restored: bool = field(default=False, repr=False)
    """For an entry that has left the trash."""
    is_unowned: bool = field(default=False, repr=False)
    """The project that made the backup is gone, and so it is the administrators'."""
    outline: list[Vm] = field(default_factory=list, repr=False)
    """The site's VMs at the time of a backup."""

    def is_for(self, project: str) -> bool:
        """Return whether a member of *project* may use the backup; without one, an administrator."""
        return not project or (project == self.vm.project and not self.is_unowned)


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


def _successor(vms: Iterable[Vm], id: str, name: str, *, by_copies: bool = False) -> Vm | None:
    near = [vm for vm in vms if vm.project == project_of(name)]
    named = [vm for vm in near if vm.name == name and id in (vm.descent.ancestors or {vm.guest})]
    same_guest = [vm for vm in near if vm.replaces(id)]
    returned = [vm for vm in same_guest if id not in vm.descent.beside]
    found = named or returned or (same_guest if by_copies else [])
    return found[0] if len(found) == 1 else None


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
        self.has_target = True
        self.all_schedules = {"shop_all", "tagged"}
        self.paused: set[str] = set()
        self.scheduled: dict[str, Named] = {}
        """The VMs of the schedule ``named``."""
        self.lines: dict[tuple[str, str], set[str]] = {}
        """By project and guest, the VMs that had come back in place of another, and have left."""
        self.past_names: set[str] = set()
        self.protected: dict[Site, dict[str, Named]] = {}
        self.protects_tag: dict[Site, str | None] = {}
        """By the other site, the project to which the protection of the tag is confined."""
        self.held: dict[tuple[Site, str], Copy] = {}
        """By sender and VM."""
        self.shares = dict(SHARES)
        self.founded = dict.fromkeys(PROJECTS, 0.0)

    def __repr__(self) -> str:
        return self.name

    @property
    def partners(self) -> list[Site]:
        return [*self.protected]

    @property
    def outline(self) -> list[Vm]:
        """Its VMs at the time of the last backup that is left."""
        return self.backups[-1].outline if self.backups else []

    def named(self, name: str) -> Vm | None:
        return next((vm for vm in self.vms.values() if vm.name == name), None)

    @property
    def listed_away(self) -> list[Vm]:
        """A VM of this site hides those of its name that are away."""
        return [vm for vm, _ in self.away.values() if not self.named(vm.name)]

    def may_use(self, project: str, image: str) -> bool:
        return project_of(image) == project or image in self.shares[project]

    def holders(self, vm: Vm) -> list[Site]:
        protected = self.protected.items()
        return [site for site, named in protected if vm.id in named or self.copies_tag(vm, site)]

    def copies_tag(self, vm: Vm, to: Site) -> bool:
        return TAG in vm.tags and self.protects_tag.get(to, "") in (None, vm.project)

    def schedules(self, vm: Vm) -> list[str]:
        return [name for name in self.covering(vm) if name not in self.paused]

    def covering(self, vm: Vm) -> list[str]:
        """Also the paused schedules."""
        covers = {
            "named": vm.id in self.scheduled,
            "shop_all": vm.project == "shop",
            "tagged": TAG in vm.tags,
        }
        return [name for name in covers if covers[name] and name in self.all_schedules]

    def own_backups(self, vm: Vm) -> list[Kept]:
        return [
            backup
            for backup in self.backups
            if backup.vm.id == vm.id
            or (backup.id in vm.descent.backups and backup.vm.project == vm.project)
        ]

    def last_backup(self, vm: Vm) -> Kept | None:
        """Those of a deleted VM count for its heir."""
        names = {backup.vm.id: backup.vm.name for backup in self.backups}
        ids = {vm.id, *(id for id in names if self.heir(id, names[id]) is vm)}
        counting = [backup for backup in self.own_backups(vm) if backup.vm.id in ids]
        return counting[-1] if counting and self.has_target else None

    def keep(self, vm: Vm, id: str = "", reason: str | None = None) -> Kept:
        own = {backup.id for backup in self.backups if backup.vm.id == vm.id}
        return Kept(id, replace(vm), vm.descent.backups | own | {id}, reason)

    def add_backup(self, vm: Vm, id: str, schedule: str | None = None) -> Kept:
        self.backups.append(self.keep(vm, id, schedule))
        self.backups[-1].outline = [replace(vm) for vm in self.vms.values()]
        return self.backups[-1]

    def _take_out(self, vm: Vm) -> None:
        del self.vms[vm.id]
        ancestors, beside = vm.descent.ancestors, vm.descent.beside
        is_copy = vm.guest in beside if vm.guest in ancestors else bool(beside)
        if ancestors and vm.guest and not is_copy:
            self.lines.setdefault((vm.project, vm.guest), set()).add(vm.id)

    def remove(self, vm: Vm, *, trash: bool) -> None:
        for other in self.vms.values():
            if other is not vm and other.node == vm.node and other.related("after") is vm:
                dropped = replace(other.relations["after"], is_dropped=True)
                other.relations = other.relations | {"after": dropped}
        self._take_out(vm)
        self.past_names.add(vm.name)
        self.trash += [self.keep(vm, reason="delete")] if trash else []

    def successor(self, id: str, name: str) -> Vm | None:
        """Return the VM that was restored from a deleted one, and gets its schedules."""
        return _successor(self.vms.values(), id, name, by_copies=True)

    def heir(self, id: str, name: str) -> Vm | None:
        """Return the VM that others name in place of a deleted one. A copy needs its name for that."""
        is_deleted = id not in self.vms and id not in self.away
        return _successor(self.vms.values(), id, name) if is_deleted else None

    def may_exist(self, vm: Vm) -> bool:
        """Return whether the VM of a backup or of the trash, or else its heir, is here or away."""
        left = [left for left, _ in self.away.values() if left.descent.ancestors]
        heir = self.heir(vm.id, vm.name) or _successor(left, vm.id, vm.name)
        return vm.id in self.vms or vm.id in self.away or bool(heir)

    def rivals(self, vm: Vm, name: str) -> list[Vm]:
        """Return the VMs of its node that keep a new VM like *vm*, called *name*, away."""
        avoided = vm.references.get("away_from")
        return [
            other
            for other in self.vms.values()
            if other.node == vm.node
            if (avoided and other.name == full(project_of(name), short(avoided.name)))
            or ("away_from" in other.references and other.references["away_from"].name == name)
        ]

    def has_clash(self, vm: Vm) -> bool:
        """Return whether a copy here has what *vm* would bring along, or had when it left."""
        nics = [vm.nic, *([self.away[vm.id][0].nic] if vm.id in self.away else [])]
        return any(
            nic.mac == other.nic.mac
            or (nic.address and nic.address == other.nic.address)
            or (nic.port and nic.port == other.nic.port)
            for nic in nics
            for other in self.vms.values()
        )

    def follow_references(self, vm: Vm) -> None:
        vm.relations = {key: self._followed(vm, value) for key, value in vm.relations.items()}
        if peer := vm.peer:
            id = peer.id.removeprefix(UNMATCHED) if peer.project == vm.project else peer.id
            heir = self.heir(id, full(vm.project, short(peer.name)))
            vm.peer = replace(heir) if heir else peer

    def _followed(self, vm: Vm, reference: Reference) -> Reference:
        """Once the two are in different projects, the short name means whichever VM has it."""
        name, id = full(vm.project, short(reference.name)), reference.id
        if reference.is_dropped:
            other = self.heir(id, name)
        else:
            id = id if project_of(self.vms.get(id, reference).name) == vm.project else None
            other = self.vms.get(id) or self.named(name) or (id and self.heir(id, name))
        if other and not (other is vm and reference.is_dropped):
            return Reference(other.name, other.id, reference.serial)
        return replace(reference, name=name, id=id)

    def follow(self, named: dict[str, Named]) -> None:
        """Without an heir, any VM will do that was restored under the name.

        An operator's entry gets it before a way back, which would end when the VM leaves.
        """
        restored = {vm.name: vm for vm in self.vms.values() if vm.descent.replaced}
        for id, entry in sorted(named.items(), key=lambda item: item[1].is_way_back):
            if id in self.vms:
                entry.name = self.vms[id].name
            elif id in self.away:
                continue
            elif vm := self.successor(id, entry.name) or restored.get(entry.name):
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

    def port_at_arrival(self, vm: Vm) -> int:
        """``default`` allows a partner no ports, and a VM that comes back gets its former NIC."""
        former, went_to = self.away.get(vm.id, (None, None))
        if went_to is vm.site:
            return former.nic.port
        return vm.nic.port if vm.project != "default" else 0

    def give(self, vm: Vm, to: Site, node: str, chosen: dict[str, str]) -> None:
        """By a switch, a promotion or a migration. *chosen* is the operator's map of pools."""
        holders, entry = self.holders(vm), self.protected[to].get(vm.id)
        pool_map = (entry.pool_map if entry else {}) | chosen
        self._take_out(vm)
        self.away[vm.id] = replace(vm), to
        old = replace(vm, tags=()) if self.protects_tag else vm
        self.trash.append(self.keep(old, reason="fail-over"))
        for site in holders:
            site.held[self, vm.id].state = "locked" if site is to else "moved"
        if (history := self.held.get((to, vm.id))) and history.state == "locked":
            history.state = "unprotected"  # Unless a round comes.
        for named in self.protected.values():
            if vm.id in named and named[vm.id].is_way_back:
                del named[vm.id]
        vm.nic, vm.snapshots = replace(vm.nic, port=to.port_at_arrival(vm)), {}
        to.disowned.pop(vm.id, None)
        former, went_to = to.away.pop(vm.id, (None, None))
        former = former if went_to is self else None
        vm.pools = _pools_at_arrival(vm, former, pool_map, chosen)
        known = former or Vm(vm.id, vm.name, to, node, {}, {})
        known.rename(vm.name)
        vm.descent, vm.former_names = known.descent, known.former_names
        vm.managed_by = known.managed_by
        vm.site, vm.node, vm.taken_at, to.vms[vm.id] = to, node, 0.0, vm
        if to in holders and self not in to.holders(vm):
            back = {here: there for there, here in pool_map.items()}
            to.protected[self][vm.id] = Named(vm.name, True, back)


def _pools_at_arrival(
    vm: Vm, former: Vm | None, pool_map: dict[str, str], chosen: dict[str, str]
) -> dict[str, str]:
    """A disk that was added at the other site joins those with which it shares a pool there."""
    left, joined = {}, {}
    if former:
        same = (d for d in vm.pools if vm.disk_ids.get(d) == former.disk_ids.get(d))
        left = {disk: former.pools[disk] for disk in same if disk in former.pools}
        joined = {vm.pools[disk]: left[disk] for disk in reversed(left)} | {vm.home: former.home}
    pool_map = pool_map | joined | chosen
    return {
        disk: left[disk] if disk in left and pool not in chosen else pool_map.get(pool, pool)
        for disk, pool in vm.pools.items()
    }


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
            for vm in site.vms.values():
                site.follow_references(vm)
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
