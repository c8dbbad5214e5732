"""Keeps a file from creating an empty twin of a VM that another site runs."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from novacron.cli.declarative.changes import Change
from novacron.cli.declarative.cluster import Cluster
from novacron.cli.declarative.keys import RELATIONS
from novacron.cli.declarative.site import Entry, Site
from novacron.cli.declarative.vm_creation import referenced_vms, without_vms
from novacron.cli.stored import ArgumentError
from novacron.record import Record


class SetAside(Record):
    changes: list[Change]
    """They only say where each VM is."""
    notes: dict[str, list[str]]
    """For the VMs that refer to them, by name."""


def set_aside(site: Site, cluster: Cluster, recreated: Sequence[str]) -> SetAside:
    """Take the VMs of other sites out of *site*, and what refers to them out of its other VMs."""
    anew = {cluster.meant_name(name).lower() for name in recreated}
    if unlisted := sorted(anew - site.vms.keys()):
        raise ArgumentError(
            f"cannot apply {site.name}; nothing was changed",
            why=f"--recreate names {', '.join(unlisted)}, which the file does not list",
        )
    if not (site.mark or set(_named_vms(site)) - cluster.vms.keys()):
        return SetAside([], {})
    changes = [*_plan_away(site, cluster, anew)]
    changes += _plan_held(site, cluster, anew)
    notes = {}
    for name, vm in site.vms.items():
        if missing := sorted(referenced_vms(vm).keys() & site.away.keys()):
            _drop_references(cluster, vm, missing)
            notes[name] = [
                f"{other} is at site {site.away[other]}; apply the file again once it is here"
                for other in missing
            ]
    return SetAside(changes, notes)


def never_here(site: Site, cluster: Cluster, vms: Sequence[str]) -> list[str]:
    """Return those of *vms* of which this site only holds a copy."""
    away = {cluster.names.of(one["name"]).lower() for one in cluster.site_status["away"]}
    return [vm for vm in vms if vm.lower() in site.away.keys() - away]


def _named_vms(site: Site) -> Iterator[str]:
    for name, vm in site.vms.items():
        yield from (name, *referenced_vms(vm))
    for policy in (*site.schedules.values(), *site.protections.values()):
        yield from map(str.lower, policy.get("vms", ()))


def _plan_away(site: Site, cluster: Cluster, anew: Collection[str]) -> Iterator[Change]:
    for vm in cluster.site_status["away"]:
        change = Change("VM", cluster.names.of(vm["name"]))
        if (name := change.name.lower()) in anew:
            continue
        site.away[name] = vm["site"]
        if site.vms.pop(name, None) is not None:
            change.notes.append(
                f"site {vm['site']} runs it, so it is left alone; `--recreate {name}` makes a new, empty one"
            )
            yield change
        elif site.has_created({**vm, "name": change.name}):
            change.notes.append(f"no longer in the file, but site {vm['site']} runs it")
            yield change


def _plan_held(site: Site, cluster: Cluster, anew: Collection[str]) -> Iterator[Change]:
    """The VM has never been here, and the file may mean another: that is for the user to say."""
    for copy in cluster.site_status["held"]:
        name = cluster.names.of(copy["name"]).lower()
        if name not in site.vms or name in cluster.vms or name in anew or copy["state"] == "ended":
            continue
        site.away[name] = copy["site"]
        change = Change("VM", site.vms.pop(name).name)
        change.refused.append(
            f"this site holds its copy from site {copy['site']}; bring it here with `novacron site switch` "
            f"or `site promote`, or make a new, empty one with `--recreate {name}`"
        )
        yield change


def _drop_references(cluster: Cluster, vm: Entry, missing: Collection[str]) -> None:
    """A relation is stored by name, so a VM that already has it keeps it."""
    rest = without_vms(vm, missing)
    for existing in cluster.vms.get(vm.name.lower(), [])[:1]:
        current = {"after": existing["after"], "near": existing["near"]}
        current["away_from"] = existing["away_from"]
        for field in vm.keys() & RELATIONS:
            lost = set(missing) - {*map(str.lower, current[field])}
            rest[field] = without_vms(vm, lost)[field]
    vm.update(rest)
