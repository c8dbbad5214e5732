"""Steps on a whole project: its file, its shared images, and its end."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from typing import Any

from tests.model.disk_bytes import Content, content_of
from tests.model.life.model import DISK_BYTES, IMAGES, OWN, SHARES, Site, Vm, full, project_of
from tests.model.life.operators import Operator, step
from tests.model.life.promises import Loss
from tests.model.life.vm_steps import images_of, typed
from tests.model.life.world import GRANTS


@step
def share(operator: Operator, site: Site, project: str, *images: str) -> None:
    settings = {"images": [*images]}
    audit = {"action": "project.edit", "name": project, "settings": settings}
    operator.call(site, f"PATCH projects/{project}", settings, audit=audit)
    site.shares[project] = images


def _merged(items: list[Any]) -> dict[str, Any]:
    """Each step is planned by itself, so two of them may name one loss."""
    plans = [item["plan"] for item in items if item.get("plan")]
    effects = {tuple(map(e.get, Loss._fields)): e for plan in plans for e in plan["effects"]}
    return {"effects": effects.values(), "unknown": [u for plan in plans for u in plan["unknown"]]}


@step
def apply(operator: Operator, site: Site, project: str, *names: str, prune: bool = False) -> None:
    """The file creates only the VMs that are neither here, nor away, renamed, or here as a copy."""
    away = {vm.name for vm, _ in site.away.values()}
    held = {copy.vm.name for copy in site.held.values() if copy.state in ("ok", "locked")}
    listed, entries = [full(project, name) for name in names], {}
    for name in names:
        vm = site.named(full(project, name))
        images = images_of(operator, vm) if vm else ["base"]
        entries[name] = {"memory": "64M", "state": "stopped"}
        entries[name] |= {"image": typed(images[0])} if images else {}
    absent = [name for name in listed if not site.named(name) and name not in away]
    is_refused = not held.isdisjoint(absent)
    own = (vm for vm in (*site.vms.values(), *site.listed_away) if vm.managed_by == project)
    has_old_name = any(vm.name not in listed and {*vm.former_names} & {*absent} for vm in own)
    host, root = operator.host(site), operator.world.sites[site.name].root
    # Members do not see the copies.
    caller = operator.caller(*listed, *(["default"] if is_refused else []))
    (root / "file.yaml").write_text(
        json.dumps({"name": project, "project": project, "vms": entries})
    )
    (root / "token").touch(0o600)
    (root / "token").write_text(host.tokens[caller]["secret"])
    options = ["--token-file", str(root / "token"), *(["--prune", "--yes"] if prune else [])]
    status = int(is_refused or has_old_name)
    operator.reader = caller
    for source, mode in (("dry run", ["--dry-run"]), ("output", [])):
        done = host.attempt("apply", str(root / "file.yaml"), "--json", *options, *mode)
        assert (done.status, "was renamed to" in done.err) == (status, has_old_name), done
        if not has_old_name:
            operator.note_plan(source, _merged(json.loads(done.out)["items"]))
        if mode:
            operator.expect_unchanged(site)
    if has_old_name:
        return
    for vm in [*site.vms.values()] if prune else ():
        if (
            vm.managed_by == vm.project == project
            and vm.name not in listed
            and not vm.settings.protect
        ):
            site.remove(vm, trash=True)
    for name in (name for name in absent if name not in held):
        view, disks = host.get(f"vms/{name}"), {"root": content_of(IMAGES["base"])}
        vm = Vm(view["id"], name, site, view["node"], disks, {"root": OWN}, managed_by=project)
        site.vms[vm.id] = vm


@step
def print_file(operator: Operator, vm: Vm) -> None:
    text = operator.host(vm.site).attempt("vm", "show", vm.name, "--yaml").out
    (operator.world.sites[vm.site.name].root / "printed.yaml").write_text(text)


@step
def apply_printed(operator: Operator, old: Vm, image: str) -> None:
    """Create the deleted VM *old* again from what :func:`print_file` has written."""
    site, host = old.site, operator.host(old.site)
    host.run("apply", str(operator.world.sites[site.name].root / "printed.yaml"))
    view = host.get(f"vms/{old.name}")
    disks = dict.fromkeys(old.disks, Content(DISK_BYTES)) | {"root": content_of(IMAGES[image])}
    vm = site.vms[view["id"]] = Vm(view["id"], old.name, site, view["node"], disks, old.pools)
    vm.tags, vm.settings, vm.nic = old.tags, old.settings, old.nic
    if old.peer and (peer := site.vms.get(old.peer.id)) and peer.project == vm.project:
        vm.peer, vm.rule_serial = replace(peer), next(operator.serials)


@step
def replace_project(operator: Operator, site: Site, project: str) -> None:
    """Delete a project without VMs and trash, and give its name and its image's to a new team."""

    def grant(projects: list[str]) -> None:
        for other in site.partners:
            audit = {"action": "site.edit"}
            operator.call(site, f"PATCH sites/{other}", {"projects": projects}, audit=audit)

    for image in (image for image in IMAGES if project_of(image) == project):
        audit = {"action": "image.delete", "name": image}
        operator.call(site, f"DELETE cluster/images/{image}", audit=audit)
    for (sender, id), copy in site.held.items():
        former, went_to = site.away.get(id, (None, None))
        may_return = went_to is sender and former.project == project
        if (copy.state, copy.vm.project) == ("ok", project) and not may_return:
            operator.undone.append(Loss(copy.vm.name, id, "ends", "site_copy", sender.name))
    grant([name for name in GRANTS["projects"] if name != project])
    operator.call(site, f"DELETE projects/{project}", audit={"action": "project.delete"})
    site.founded[project] = time.time()
    operator.world.sites[site.name].create_project(project)
    grant(GRANTS["projects"])
    for name, images in site.shares.items():
        site.shares[name] = tuple(image for image in images if project_of(image) != project)
    site.shares[project] = SHARES[project]
    for backup in site.backups:
        backup.is_unowned |= backup.vm.project == project
        backup.outline = [vm for vm in backup.outline if vm.project != project]
    for id in [id for id, (vm, _) in site.away.items() if vm.project == project]:
        site.disowned[id] = site.away.pop(id)
