"""Steps on a whole project: its file, its shared images, and its end."""

from __future__ import annotations

import json
import time

from tests.model.disk_bytes import content_of
from tests.model.life.model import IMAGES, OWN, SHARES, Site, Vm, full, project_of
from tests.model.life.operators import Operator, step
from tests.model.life.vm_steps import images_of, typed
from tests.model.life.world import GRANTS


@step
def share(operator: Operator, site: Site, project: str, *images: str) -> None:
    settings = {"images": [*images]}
    audit = {"action": "project.edit", "name": project, "settings": settings}
    operator.call(site, f"PATCH projects/{project}", settings, audit=audit)
    site.shares[project] = images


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
    said = host.run("apply", str(root / "file.yaml"), *options, fails=status)
    assert ("was renamed to" in said) == has_old_name, said
    if has_old_name:
        return
    for vm in [*site.vms.values()] if prune else ():
        if vm.managed_by == vm.project == project and vm.name not in listed:
            site.remove(vm, trash=True)
    for name in (name for name in absent if name not in held):
        view, disks = host.get(f"vms/{name}"), {"root": content_of(IMAGES["base"])}
        vm = Vm(view["id"], name, site, view["node"], disks, {"root": OWN}, managed_by=project)
        site.vms[vm.id] = vm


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
    grant([name for name in GRANTS["projects"] if name != project])
    operator.call(site, f"DELETE projects/{project}", audit={"action": "project.delete"})
    site.founded[project] = time.time()
    operator.world.sites[site.name].create_project(project)
    grant(GRANTS["projects"])
    for name, images in site.shares.items():
        site.shares[name] = tuple(image for image in images if project_of(image) != project)
    site.shares[project] = SHARES[project]
    for id in [id for id, (vm, _) in site.away.items() if vm.project == project]:
        site.disowned[id] = site.away.pop(id)
