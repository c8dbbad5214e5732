"""The one project in which a file is applied, and what the file's names mean there."""

from __future__ import annotations

import argparse
from collections.abc import Iterator

from novacron.cli.declarative.cluster import Cluster, is_reachable
from novacron.cli.declarative.keys import RELATIONS
from novacron.cli.declarative.relative_names import is_own
from novacron.cli.declarative.site import Entry, Site
from novacron.cli.declarative.values import peer_name
from novacron.cli.declarative.vm_state import read_firewall
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.nic_options import USER_NETWORK
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of, short_name
from novacron.security.access.resources import projects_in


def choose_project(args: argparse.Namespace, site: Site, cluster: Cluster) -> str:
    """A file's own project wins over a variable or a context, which were not meant for it."""
    what = f"cannot apply {site.name}; nothing was changed"
    if site.project and args.project and site.project != args.project:
        raise ArgumentError(
            what,
            why=f"the file is for project {site.project}, but --project says {args.project}",
            remedy="omit --project, or remove `project` from the file",
        )
    own = projects_in(cluster.caller.get("resources", ()))
    named = site.project or cluster.selected_project
    project = named or (own[0] if len(own) == 1 else DEFAULT_PROJECT)
    if own and project not in own:
        raise ArgumentError(
            what,
            why=f"you have no role in project {project}, only in {', '.join(sorted(own))}",
            remedy="choose one of those with --project, or with `project` in the file",
        )
    return project


def shorten_names(site: Site, cluster: Cluster) -> None:
    """Take the project off the file's full names, and report those of other projects."""
    for entries in (site.vms, site.networks, site.schedules, site.protections):
        for typed, entry in [*entries.items()]:
            entry.name = cluster.meant_name(entry.name)
            name = entry.name.lower()
            if not is_own(name):
                site.report(entry.line, _foreign_entry(typed, cluster.project))
            elif name != typed and name in entries:
                site.report(entry.line, f"{name} is already in line {entries[name].line}")
            entries.setdefault(name, entries.pop(typed))
    for vm in site.vms.values():
        for field in vm.keys() & RELATIONS:
            vm[field] = [_own_vm(site, cluster, vm, field, name) for name in vm[field]]
        for rule in vm.get("firewall", {}).get("rules", ()):
            if name := peer_name(rule, "vm"):
                rule["peer"] = f"vm:{_own_vm(site, cluster, vm, 'firewall', name)}"
    policies = (*site.schedules.values(), *site.protections.values())
    for policy in (one for one in policies if "vms" in one):
        # One in `default` is the cluster's, and may cover the VMs of any project.
        policy["vms"] = [
            cluster.meant_name(name)
            if cluster.project == DEFAULT_PROJECT
            else _own_vm(site, cluster, policy, "vms", name)
            for name in policy["vms"]
        ]


def _foreign_entry(name: str, project: str) -> str:
    return (
        f"{name} is a name in project {project_of(name)}, but the file is applied in {project}; "
        f"use {name.replace('_', '-')}, or a file with `project: {project_of(name)}`"
    )


def _own_vm(site: Site, cluster: Cluster, entry: Entry, field: str, typed: str) -> str:
    if not is_own(name := cluster.meant_name(typed)):
        site.report(entry.line_of(field), f"{field}: {typed} is not in project {cluster.project}")
    return name


def resolve_networks(site: Site, cluster: Cluster) -> None:
    """As on a node, a short name means a shared network unless the project has one of its own."""

    def resolved(typed: str, vm: str = "") -> str:
        name = cluster.meant_name(typed)
        if not is_own(typed) or name in (USER_NETWORK, *site.networks) or name in cluster.networks:
            return name
        # A VM keeps a network that is no longer shared.
        kept = (one for one in _networks_of(cluster, vm) if short_name(one) == name)
        return cluster.shared_namesake("networks", name) or next(kept, name)

    for vm in site.vms.values():
        for nic in (one for one in vm.get("nics", ()) if "network" in one):
            nic["network"] = resolved(nic["network"], vm.name)
        for rule in vm.get("firewall", {}).get("rules", ()):
            if name := peer_name(rule, "network"):
                rule["peer"] = f"network:{resolved(name, vm.name)}"
    for protection in (one for one in site.protections.values() if "network_map" in one):
        protection["network_map"] = {
            resolved(here): cluster.meant_name(there)
            for here, there in protection["network_map"].items()
        }


def _networks_of(cluster: Cluster, name: str) -> Iterator[str]:
    """Yield the networks of an existing VM's NICs, and then those of its firewall rules."""
    for vm in cluster.vms.get(name.lower(), ()):
        yield from vm["networks"]
        if vm["networks"] and is_reachable(vm):
            rules = read_firewall(cluster, vm["id"])["rules"]
            yield from (peer_name(rule, "network") for rule in rules)
