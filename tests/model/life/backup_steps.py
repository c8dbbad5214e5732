"""Steps that back VMs up, and that restore them from a backup or the trash."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any

from tests.model.life.comparison import columns, differ
from tests.model.life.model import (
    TARGET,
    UNMATCHED,
    USER,
    Descent,
    Kept,
    Named,
    Nic,
    Site,
    Vm,
    short,
)
from tests.model.life.operators import Operator, name_taken, refused_for, step
from tests.model.life.vm_steps import send_rounds, typed
from tests.model.life.world import ADMIN
from tests.model.nodes import ApiError, wait_for

_TARGET = f"backup-targets/{TARGET}"


def _inherit(vm: Vm, old: Vm, *, is_from_trash: bool, may_exist: bool) -> None:
    """Give *vm* all that *old* had, but for what its original or another VM may be using."""
    vm.settings, vm.relations, vm.nic = old.settings, old.relations, old.nic
    vm.peer, vm.rule_serial = old.peer, old.rule_serial
    if is_from_trash:
        vm.snapshots, vm.disk_ids = old.snapshots, old.disk_ids
    else:
        vm.relations = old.references
        peer = old.peer and vm.site.vms.get(old.peer.id)
        if old.peer and vm.project != old.project and not (peer and peer.project == vm.project):
            vm.peer = replace(old.peer, id=UNMATCHED + old.peer.id.removeprefix(UNMATCHED))
    if may_exist and vm.settings.autostart == "always":
        vm.settings = replace(vm.settings, autostart="last")
    if may_exist and is_from_trash:
        vm.settings = replace(vm.settings, on_node_loss="wait", replicate_seconds=0)
        vm.nic = Nic(old.nic.network, is_closed=old.nic.is_closed)
    is_new = may_exist and is_from_trash
    vm.second_nic = old.second_nic and replace(
        old.second_nic, mac="" if is_new else old.second_nic.mac
    )
    is_local = old.nic.network == USER
    rivals = [other.nic for other in vm.site.vms.values() if other.node == vm.node or not is_local]
    if any(nic.mac == old.nic.mac for nic in rivals):
        vm.nic = replace(vm.nic, mac="")
    if any(nic.port == old.nic.port for nic in rivals) and (is_from_trash or not is_local):
        vm.nic = replace(vm.nic, port=0)


def _add_restored(operator: Operator, kept: Kept, name: str, *, by_plan: bool = False) -> Vm:
    """The plan of ``restore --all`` knows the VM by its last name, whichever its backup has."""
    old, site = replace(kept.vm, name=name) if by_plan else kept.vm, kept.vm.site
    view = operator.host(site).get(f"vms/{name}")
    vm = Vm(view["id"], old.name, site, view["node"], old.disks, old.pools, old.tags)
    vm.former_names = () if kept in site.backups else old.former_names
    vm.rename(name)
    vm.former_names = vm.former_names if vm.project == old.project else ()
    vm.origin = old.origin or old.id
    may_exist = not by_plan and site.may_exist(old)
    _inherit(vm, old, is_from_trash=kept not in site.backups, may_exist=may_exist)
    is_same_guest = bool(operator.record(vm).get("instance_id"))
    keeps_name = short(name) == short(old.name)
    has_kin = any(vm.origin in (other.id, other.origin) for other in site.vms.values())
    if kept not in site.backups:
        operator.expect("the same guest, from the trash", [is_same_guest], [True])
    elif not keeps_name or not has_kin:  # Else it depends on where its kin are.
        operator.expect("the same guest, from a backup", [is_same_guest], [keeps_name])
    vm.guest = (old.guest or old.id) if is_same_guest else ""
    line = () if may_exist or by_plan else site.lines.get((old.project, old.guest or old.id), ())
    earlier = {old.id, *(id for id in line if id not in site.vms and id not in site.away)}
    ancestors = old.descent.ancestors | earlier
    replaced = old.descent.replaced | earlier if is_same_guest else ()
    # Also the original's later backups, so that the operator can try another.
    backups = site.keep(old).backups if kept in site.backups else kept.backups
    vm.descent = Descent(
        ancestors, frozenset(replaced), backups, ancestors if may_exist else old.descent.beside
    )
    assert vm.id != old.id, "a restored VM has the id of its original"
    site.vms[vm.id] = vm
    return vm


@step
def back_up(operator: Operator, vm: Vm) -> Kept:
    result = operator.change(vm, "backup.create", "POST vms/{}/backups", {"target": TARGET})
    return vm.site.add_backup(vm, result["backup"]["id"])


@step
def delete_backup(operator: Operator, backup: Kept) -> None:
    """What an administrator's schedule has made is not for members to delete."""
    site, caller = backup.vm.site, operator.caller(backup.vm.name)
    caller = caller if backup.is_for(caller) and not backup.reason else ADMIN
    route = f"DELETE {_TARGET}/backups/{operator.random.choice((backup.id, backup.id[:8]))}"
    result = operator.call(site, route, audit={"action": "backup.delete"}, caller=caller)
    operator.expect("the deleted backup", [result["backup"]["id"]], [backup.id])
    site.backups.remove(backup)


@step
def schedule(operator: Operator, site: Site, *vms: Vm) -> None:
    names = [vm.name for vm in vms]
    request = {"name": "named", "target": TARGET, "at": "02:00", "vms": names}
    audit = {"action": "backup.schedule.set", "name": "named", "vms": names}
    operator.call(site, "POST backup-schedules", request, audit=audit)
    hidden = {id for id, (vm, _) in site.away.items() if site.named(vm.name)}
    site.scheduled = {id: entry for id, entry in site.scheduled.items() if id in hidden}
    site.all_schedules.add("named")
    site.scheduled |= {vm.id: Named(vm.name) for vm in vms}


@step
def night(operator: Operator, site: Site) -> None:
    """Each schedule must back up each of its VMs once."""
    cluster, known = operator.world.sites[site.name], {backup.id for backup in site.backups}
    due = [(vm.id, name) for vm in site.vms.values() for name in site.schedules(vm)]

    def new() -> list[Any]:
        listed = cluster.first.get(f"{_TARGET}/backups")["backups"]
        return [row for row in listed if row["id"] not in known]

    cluster.set_night(time.time())
    operator.wait_equal(
        lambda: differ("the night's backups", columns(new(), "vm_id schedule"), due)
    )
    cluster.set_night(0)
    for row in new():
        site.add_backup(site.vms[row["vm_id"]], row["id"], row["schedule"])


def _sources(operator: Operator, backup: Kept) -> list[dict[str, Any]]:
    """Return the ways to ask for *backup*: its id, a name of which it is the latest, or a time."""
    site, name = backup.vm.site, backup.vm.name
    meant = {name: [other for other in site.backups if other.vm.name == name]}
    meant |= {vm.name: site.own_backups(vm) for vm in site.vms.values()}
    [row] = operator.host(site).get(f"{_TARGET}/backups?source={backup.id}")["backups"]
    return [{"source": backup.id[:8]}] + [
        {"source": name} | ({} if backup is backups[-1] else {"at": row["created_at"]})
        for name, backups in meant.items()
        if backup in backups
    ] * 3


def _restore(operator: Operator, backup: Kept, name: str, **options: Any) -> Vm:
    source = operator.random.choice(_sources(operator, backup))
    caller = operator.caller(name, backup.vm.name, source["source"])
    caller = caller if backup.is_for(caller) else ADMIN
    request = (
        source
        | options
        | ({} if name == backup.vm.name == source["source"] else {"name": typed(name, caller)})
    )
    request["source"] = short(source["source"]) if caller else source["source"]
    audit = {"action": "backup.restore", "name": name, "backup": source["source"]}
    result = operator.call(
        backup.vm.site, f"POST {_TARGET}/restore", request, audit=audit, caller=caller
    )
    operator.expect(f"the backup for {source}", [result["backup"]["id"]], [backup.id])
    return _add_restored(operator, backup, name)


@step
def restore(operator: Operator, backup: Kept, name: str, pool: str | None = None) -> Vm | None:
    with refused_for(name_taken(backup.vm.site, name)):
        vm = _restore(operator, backup, name, pool=pool)
        vm.pools = {disk: pool or former for disk, former in vm.pools.items()}
    return backup.vm.site.named(name)


@step
def claim(operator: Operator, backup: Kept) -> None:
    """A member of a later project of the same name tries to restore its predecessor's backup, and to delete it."""
    host, member = operator.host(backup.vm.site), backup.vm.project
    with refused_for("no backup"):
        response = host.call(
            f"POST {_TARGET}/restore", {"source": backup.id, "name": "old"}, member
        )
        if (task := host.ended(response["task"]))["state"] != "done":
            raise ApiError({"detail": task["error"]})
    with refused_for("no backup"):
        host.call(f"DELETE {_TARGET}/backups/{backup.id}", caller=member)


@step
def restore_live(operator: Operator, backup: Kept, name: str) -> Vm:
    vm = _restore(operator, backup, name, live=True)
    wait_for(lambda: not operator.view(vm)["live_restore"])
    operator.change(vm, "vm.stop", "POST vms/{}/stop", {"force": True})
    return vm


@step
def restore_in_place(operator: Operator, vm: Vm) -> None:
    """The former disks become the last entry of the trash."""
    caller = operator.caller(vm.name)
    usable = [b for b in vm.site.own_backups(vm) if b.is_for(caller)]
    with refused_for(not usable and "no backup", vm.settings.protect and "is protected"):
        route = "POST vms/{}/backups/restore"
        result = operator.change(vm, "backup.replace", route, {"target": TARGET}, caller)
        assert usable, f"{vm} got the disks of another VM: {result}"
        vm.site.trash.append(vm.site.keep(vm, reason="restore"))
        disks, serial = usable[-1].vm.disks, next(operator.serials)
        pools = {disk: vm.pools.get(disk, vm.home) for disk in disks}
        vm.roll_back(replace(vm, disks=disks, pools=pools, disk_ids=dict.fromkeys(disks, serial)))
        send_rounds(operator, vm)


@step
def restore_all(operator: Operator, site: Site) -> None:
    """The VMs that the last backup saw come back, unless they are here or at another site."""
    listed, wanted, away = {vm.id for vm in site.outline}, {}, set()
    gone = site.away | site.disowned
    for vm in site.outline:
        own = [b for b in site.own_backups(vm) if b.vm.id not in listed - {vm.id}]
        if not own or vm.id in site.vms or site.named(vm.name):
            continue
        namesakes = (left for left, _ in gone.values() if left.name == vm.name)
        if vm.id in gone or any(vm.id in heir.descent.ancestors for heir in namesakes):
            away.add(vm.name)
        else:
            wanted[vm.name] = own[-1]
    audit = {"action": "backup.restore_all"}
    result = operator.call(site, f"POST {_TARGET}/restore-all", {"skip_deleted": True}, audit=audit)
    restored = {row["name"]: row for row in result["vms"]}
    found = [(name, row["backup"]["id"]) for name, row in restored.items()]
    operator.expect("restore --all", found, [(name, kept.id) for name, kept in wanted.items()])
    operator.expect("restore --all, away", away & {*result["away"]}, away)
    for old in (vm for vm in site.outline if vm.name in wanted):
        new = _add_restored(operator, wanted[old.name], old.name, by_plan=True)
        if old.id in site.scheduled:
            site.scheduled[new.id] = site.scheduled.pop(old.id)


def _take_from_trash(
    operator: Operator, kept: Kept, action: str, route: str, body: Any, **facts: str
) -> Any:
    vm, site = kept.vm, kept.vm.site
    alike = [other for other in site.trash if other.vm.id == vm.id]
    entries = operator.host(site).get("cluster/trash")["entries"]
    entry = [row for row in entries if row["vm_id"] == vm.id][alike.index(kept)]
    audit = {"action": action, "name": vm.name, "id": vm.id, **facts}
    result = operator.call(site, route.format(entry["id"]), body, audit=audit, node=vm.node)
    site.trash.remove(kept)
    kept.id, kept.was_restored = entry["id"], action == "trash.restore"
    return result


@step
def restore_from_trash(operator: Operator, kept: Kept, name: str) -> Vm | None:
    request = {"name": typed(name)}
    with refused_for(name_taken(kept.vm.site, name)):
        _take_from_trash(
            operator, kept, "trash.restore", "POST trash/{}/restore", request, new_name=name
        )
        _add_restored(operator, kept, name)
    return kept.vm.site.named(name)


@step
def undo_restore(operator: Operator, vm: Vm, kept: Kept) -> None:
    with refused_for(vm.why_not_rolled_back(kept.vm)):
        _take_from_trash(operator, kept, "trash.restore", "POST trash/{}/restore", {})
        vm.site.trash.append(vm.site.keep(vm, reason="restore"))
        vm.roll_back(kept.vm)
        send_rounds(operator, vm)


@step
def purge(operator: Operator, *entries: Kept) -> None:
    for kept in entries:
        _take_from_trash(operator, kept, "trash.purge", "DELETE trash/{}", None)
