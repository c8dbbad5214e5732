"""Steps on one VM within its site."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from tests.model.disk_bytes import BLOCK_BYTES, Content, content_of, write_file
from tests.model.life.contents import disk_files
from tests.model.life.model import (
    BACKEND,
    DISK_BYTES,
    IMAGES,
    USER,
    Copy,
    Nic,
    Site,
    Vm,
    project_of,
    short,
)
from tests.model.life.operators import Operator, disaster, name_taken, refused_for, step
from tests.model.life.world import ADMIN
from tests.model.nodes import wait_for
from tests.trials import faults

MEMORY_BYTES = 64 * 2**20


def typed(name: str, caller: str = ADMIN) -> str:
    """Return a new name as the caller writes it. A short one would stay in the VM's project."""
    return short(name) if caller else f"{project_of(name)}_{short(name)}"


def in_backend(operator: Operator) -> dict[str, Any]:
    """Return a new NIC. Its address is far from those that the sites choose, and so free at each."""
    address = "10.20.{}.{}".format(*divmod(1000 + next(operator.serials), 256))
    return {"network": typed(BACKEND), "ips": [address]}


def images_of(operator: Operator, vm: Vm) -> list[str]:
    """The model leaves it to the product which operations detach a disk from its image."""
    return [image["name"] for image in operator.view(vm)["images"]]


def _unshared(operator: Operator, vm: Vm, name: str) -> list[str]:
    images = images_of(operator, vm) if project_of(name) != vm.project else []
    return [image for image in images if not vm.site.may_use(project_of(name), image)]


def _mark(operator: Operator, vm: Vm) -> None:
    files, random = disk_files(operator.world.hosts[vm.node])[vm.id], operator.random
    for disk, content in vm.disks.items():
        mark = random.randrange(1, DISK_BYTES // BLOCK_BYTES), random.randrange(1, 256)
        write_file(files[disk], "qcow2", *mark)
        vm.disks = vm.disks | {disk: content.written(*mark)}


def send_rounds(operator: Operator, vm: Vm) -> None:
    """``site protect --now``. The interval is a day, so no round comes by itself."""
    for site in (holders := vm.site.holders(vm)):
        if (copy := site.held.get((vm.site, vm.id))) and copy.state == "ok":
            request = {"site": site.name, "vms": [vm.name], "now": True}
            audit = {"action": "site.protect", "vms": [vm.name]}
            [sent] = operator.call(vm.site, "POST site-protections", request, audit=audit)["rounds"]
            assert (sent["id"], sent["why"]) == (vm.id, ""), sent
            site.held[vm.site, vm.id] = Copy(replace(vm), holders, sent["requested_at"])


@step
def create(
    operator: Operator,
    site: Site,
    name: str,
    node: str,
    *pools: str,
    image: str = "base",
    network: str = USER,
) -> Vm | None:
    """A second pool gets a second disk."""
    caller = operator.caller(name)
    request = {"name": typed(name, caller), "image": typed(image), "pool": pools[0]}
    request |= {"memory_bytes": MEMORY_BYTES, "start": False}
    if network == BACKEND:
        request["nics"] = [in_backend(operator)]
    disks = {"root": content_of(IMAGES[image])}
    vm = Vm("", name, site, node, disks, {"root": pools[0]}, nic=Nic(network))
    with refused_for(name_taken(site, name), site.rivals(vm, name) and "anti-affinity"):
        audit = {"action": "vm.create", "name": name}
        result = operator.call(site, "POST vms", request, audit=audit, caller=caller, node=node)
        vm.id = result["vm"]["id"]
        site.vms[vm.id] = vm
        for pool in pools[1:]:
            disk = {"name": "data", "size_bytes": DISK_BYTES, "pool": pool}
            operator.change(vm, "vm.disk.add", "POST vms/{}/disks", disk)
            vm.disks["data"], vm.pools["data"] = Content(DISK_BYTES), pool
        _mark(operator, vm)
    return site.named(name)


@step
def write(operator: Operator, vm: Vm) -> None:
    _mark(operator, vm)
    send_rounds(operator, vm)


@step
def tag(operator: Operator, vm: Vm, *tags: str) -> None:
    operator.change(vm, "vm.edit", "PATCH vms/{}", {"tags": tags})
    vm.tags = tags
    send_rounds(operator, vm)


def _rename(operator: Operator, vm: Vm, name: str) -> None:
    caller = operator.caller(vm.name, name)
    with refused_for(name_taken(vm.site, name), *_unshared(operator, vm, name)):
        request = {"name": typed(name, caller)}
        operator.change(vm, "vm.edit", "PATCH vms/{}", request, caller, new_name=name)
        vm.site.past_names.add(vm.name)
        vm.rename(name)


@step
def rename(operator: Operator, vm: Vm, name: str) -> None:
    _rename(operator, vm, name)


@step
def move_to_project(operator: Operator, vm: Vm, name: str) -> None:
    _rename(operator, vm, name)


@step
def migrate(operator: Operator, vm: Vm, node: str) -> None:
    operator.change(vm, "vm.migrate", "POST vms/{}/migrate", {"to": node}, ADMIN)
    vm.node, vm.taken_at = node, 0.0


@step
def clone(operator: Operator, vm: Vm, name: str) -> Vm | None:
    caller = operator.caller(vm.name, name)
    copy = Vm("", name, vm.site, vm.node, vm.disks, vm.pools, vm.tags, home=vm.home)
    copy.settings, copy.relations = replace(vm.settings, protect=False), vm.references
    copy.nic = Nic(vm.nic.network, is_closed=vm.nic.is_closed)
    copy.peer, copy.rule_serial = vm.peer, vm.rule_serial
    causes = copy.why_unfit(), vm.site.rivals(copy, name) and "anti-affinity"
    with refused_for(name_taken(vm.site, name), *_unshared(operator, vm, name), *causes):
        request = {"name": typed(name, caller)}
        result = operator.change(
            vm, "vm.clone", "POST vms/{}/clone", request, caller, new_name=name
        )
        copy.id = result["vm"]["id"]
        vm.site.vms[copy.id] = copy
    return vm.site.named(name)


@step
def delete(operator: Operator, vm: Vm, *, trash: bool = False) -> None:
    with refused_for(vm.settings.protect and "is protected"):
        operator.change(vm, "vm.delete", f"DELETE vms/{{}}?trash={str(trash).lower()}")
        vm.site.remove(vm, trash=trash)


@disaster
def fail_over(operator: Operator, vm: Vm) -> None:
    """The VM runs for this. Lists and counts are also compared while its host is off.

    No other VM of that host may have fail-over or autostart.
    """
    cluster, victim = operator.world.sites[vm.site.name], operator.world.hosts[vm.node]
    others, comparison = cluster.without([victim]), operator.comparisons[vm.site]

    def would_restart() -> bool:
        rows = (row for node in others[0].get("cluster/forecast")["nodes"] for row in node["vms"])
        return any(row["id"] == vm.id and row["restarts_on"] for row in rows)

    def running_elsewhere() -> Any:
        listed = (row for host in others for row in host.get("vms")["vms"])
        return next(
            (row for row in listed if (row["id"], row["state"]) == (vm.id, "running")), None
        )

    operator.change(vm, "vm.start", "POST vms/{}/start", {})
    wait_for(lambda: not operator.view(vm)["exposed"])
    wait_for(would_restart)
    with faults.power_cut(cluster, [victim]):
        row = wait_for(running_elsewhere)
        vm.node, vm.taken_at = row["node"], row["taken_at"]
        owner = operator.world.hosts[vm.node]
        owner.ended(owner.call(f"POST vms/{vm.name}/stop", {"force": True})["task"])
        for host in others:
            operator.wait_equal(partial(comparison.vms, host, victim.name))
            operator.wait_equal(partial(comparison.counts, host, (victim.name, vm)))
    wait_for(cluster.is_whole)
    operator.world.wait_connected()
    wait_for(lambda: vm.id not in victim.records("machine"))
    send_rounds(operator, vm)
