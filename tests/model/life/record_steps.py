"""Steps that save a cluster's records, end some of them, and restore those."""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from typing import Any

from tests.model.life.model import TARGET, Named, Site
from tests.model.life.operators import Operator, refused_for, step


@dataclass
class Saved:
    """A file of ``cluster backup``."""

    site: Site
    data: str = field(repr=False)
    schedules: set[str]
    scheduled: dict[str, Named] = field(repr=False)
    protects_tag: dict[Site, str | None]


def _names(notes: list[Any], noun: str) -> list[str]:
    return [name for note in notes for name in re.findall(rf"^{noun} (\w+)", note["text"])]


@step
def save_records(operator: Operator, site: Site) -> Saved:
    part = operator.host(site).call("POST cluster/backup", {})
    operator.expect("what the file lacks", _names(part["lacking"], "backup target"), [TARGET])
    scheduled = {id: replace(entry) for id, entry in site.scheduled.items()}
    return Saved(site, part["data"], {*site.all_schedules}, scheduled, {**site.protects_tag})


@step
def restore_records(operator: Operator, saved: Saved) -> None:
    """Only schedules, the target, protections of the tag, and VMs may have ended since."""
    site, host = saved.site, operator.host(saved.site)
    schedules = saved.schedules - site.all_schedules
    sites = {
        to: project for to, project in saved.protects_tag.items() if to not in site.protects_tag
    }
    upload = host.call("POST cluster/restore/parts", {"data": saved.data})["id"]
    for is_dry in (True, False):
        said = host.call("POST cluster/restore", {"id": upload, "dry_run": is_dry})
        what = f"cluster restore{', dry run' if is_dry else ''}"
        revived, lacking = said["revived"], _names(said["lacking"], "backup target")
        operator.expect(f"{what}: schedules", _names(revived, "backup schedule"), schedules)
        operator.expect(
            f"{what}: protections",
            _names(revived, "protection tagged at site"),
            [to.name for to in sites],
        )
        operator.expect(f"{what}: lacking", lacking, [] if site.has_target else [TARGET])
        if is_dry:
            operator.expect_unchanged(site)
    site.all_schedules |= schedules
    site.paused |= schedules
    site.protects_tag |= sites
    if "named" in schedules:
        site.scheduled = saved.scheduled


def _change_schedule(operator: Operator, site: Site, name: str, verb: str, route: str) -> None:
    audit = {"action": f"backup.schedule.{verb}"}
    operator.call(site, route.format(name), None if verb == "delete" else {}, audit=audit)


@step
def delete_schedule(operator: Operator, site: Site, name: str) -> None:
    _change_schedule(operator, site, name, "delete", "DELETE backup-schedules/{}")
    site.all_schedules.remove(name)
    if name == "named":
        site.scheduled = {}


@step
def pause_schedule(operator: Operator, site: Site, name: str) -> None:
    _change_schedule(operator, site, name, "pause", "POST backup-schedules/{}/pause")
    site.paused.add(name)


@step
def resume_schedule(operator: Operator, site: Site, name: str) -> None:
    _change_schedule(operator, site, name, "resume", "POST backup-schedules/{}/resume")
    site.paused.remove(name)


@step
def remove_target(operator: Operator, site: Site) -> None:
    with refused_for(site.all_schedules and "in use by schedule"):
        audit = {"action": "backup.target.remove"}
        operator.call(site, f"DELETE backup-targets/{TARGET}", audit=audit)
        site.has_target = False


@step
def add_target(operator: Operator, site: Site) -> None:
    operator.world.sites[site.name].add_target()
    site.has_target = True
