"""The VMs, networks and schedules that a named file has created, and no longer lists."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypeVar

from novacron.cli.declarative.changes import Call, Change, Step
from novacron.cli.declarative.cluster import Cluster, View, is_reachable
from novacron.cli.declarative.pruned_devices import unlisted_nics
from novacron.cli.declarative.relative_names import is_own
from novacron.cli.declarative.site import Site
from novacron.cli.declarative.values import peer_name
from novacron.cli.declarative.vm_creation import referenced_vms
from novacron.cli.declarative.vm_state import attachment, read_firewall, read_state

if TYPE_CHECKING:
    from novacron import responses

_Named = TypeVar(
    "_Named", bound="responses.BackupSchedule | responses.VmSummary | responses.GuestNetwork"
)


class Pruning:
    def __init__(self, site: Site, cluster: Cluster) -> None:
        self._site = site
        self._cluster = cluster
        self._rules: dict[str, list[dict[str, Any]]] = {}
        self.networks: set[str] = set()
        self.vms: list[responses.Vm] = []

    def plan(self) -> list[Change]:
        """Return the deletions in an order that works, and plan the rest of the file without them."""
        site, cluster = self._site, self._cluster
        if not site.mark:
            return []
        schedules = [one for one in cluster.schedules if one["name"] not in site.schedules]
        vms = [vm for name, found in cluster.vms.items() if name not in site.vms for vm in found]
        # The old copy of a VM that another site has taken over may still be listed.
        away = {vm["id"] for vm in cluster.site_status["away"]}
        vms = [vm for vm in vms if vm["id"] not in away]
        networks = [one for name, one in cluster.networks.items() if name not in site.networks]
        return [
            *self._plan_each("backup schedule", schedules, self._plan_schedule),
            *self._plan_each("VM", vms, self._plan_vm),
            *self._plan_each("network", networks, self._plan_network),
        ]

    def _plan_each(
        self, kind: str, views: list[_Named], plan: Callable[[Change, _Named], None]
    ) -> Iterator[Change]:
        for view in filter(self._site.has_created, views):
            change = Change(kind, view["name"], is_for_members=bool(view.get("by_members")))
            if kind != "VM" and not change.is_for_members and self._cluster.is_member:
                change.notes.append("no longer in the file; only an administrator can delete it")
            elif self._site.prunes:
                plan(change, view)
            else:
                change.notes.append("no longer in the file; --prune deletes it")
            yield change

    def _plan_schedule(self, change: Change, schedule: responses.BackupSchedule) -> None:
        change.notes.append("its backups stay, and no longer expire")
        query = "?by_members=true" if change.is_for_members else ""
        _delete(change, f"backup-schedules/{schedule['name']}{query}")

    def _plan_vm(self, change: Change, vm: responses.VmSummary) -> None:
        name = vm["name"].lower()
        if vm.get("protect"):
            change.notes.append(
                f"no longer in the file, but protected; `novacron vm edit {self._cluster.full_name(vm['name'])} --no-protect` ends that"
            )
            return
        if not is_reachable(vm):
            change.refused.append(f"cannot be pruned: its node {vm['node']} is unreachable")
            return
        for line in self._lines_that_name(name):
            self._site.report(
                line, f"VM {name} is no longer in the file, so --prune would delete it"
            )
        if self._site.problems:
            return
        view = self._cluster.planned_view(vm["id"])
        # Not from the node's plan: an older node makes none, and a viewer gets none.
        if disks := [one["name"] for one in view["disks"] if one["kind"] == "disk"]:
            change.differences.append(f"disks to the trash: {', '.join(disks)}")
        if vm["state"] != "stopped":
            change.differences.append("state: running -> stopped")
            change.releases.append(Call("POST", f"vms/{vm['id']}/stop", {}))
        _delete(change, f"vms/{vm['id']}?trash=true")
        self.vms.append(view)
        self._cluster.vms[name].remove(vm)
        if not self._cluster.vms[name]:
            del self._cluster.vms[name]

    def _lines_that_name(self, vm: str) -> Iterator[int]:
        for other in self._site.vms.values():
            if field := referenced_vms(other).get(vm):
                yield other.line_of(field)
        for policy in (*self._site.schedules.values(), *self._site.protections.values()):
            if vm in map(str.lower, policy.get("vms", ())):
                yield policy.line_of("vms")

    def _plan_network(self, change: Change, network: responses.GuestNetwork) -> None:
        name = network["name"]
        if users := sorted(set(self._users_of(name))):
            change.notes.append(f"no longer in the file, but in use by {', '.join(users)}")
            return
        _delete(change, f"networks/{name}")
        self.networks.add(name)

    def _users_of(self, network: str) -> Iterator[str]:
        """Yield the VMs that will have a NIC in *network*, or a firewall rule for it."""
        site, cluster = self._site, self._cluster
        for declared in site.vms.values():
            rules = declared.get("firewall", {}).get("rules", ())
            named = [
                *map(attachment, declared.get("nics", ())),
                *(peer_name(one, "network") for one in rules),
            ]
            if network in named:
                yield declared.name
        for away in cluster.site_status["away"]:
            if network in map(cluster.names.of, away["networks"]):
                yield f"{cluster.names.of(away['name'])} at site {away['site']}"
        # The lists of a project leave out the VMs of those with which it shares the network.
        joined = (nic["vm"] for nic in cluster.nics_on(network))
        yield from (name for name in joined if not is_own(name))
        for vm in (one for found in cluster.vms.values() for one in found):
            wanted: View = site.vms.get(vm["name"].lower(), {})
            is_joined = network in vm.get("networks", ())
            if is_joined and wanted and is_reachable(vm):
                current = read_state(cluster, cluster.planned_view(vm["id"]), ())
                is_joined = network not in map(attachment, unlisted_nics(site, wanted, current))
            keeps_rules = "rules" not in wanted.get("firewall", {})
            if is_joined or (
                keeps_rules
                and any(one["peer"] == f"network:{network}" for one in self._rules_of(vm))
            ):
                yield vm["name"]

    def _rules_of(self, vm: responses.VmSummary) -> list[dict[str, Any]]:
        if vm["id"] not in self._rules:
            firewall = read_firewall(self._cluster, vm["id"]) if is_reachable(vm) else {}
            self._rules[vm["id"]] = firewall.get("rules", [])
        return self._rules[vm["id"]]

    def release_networks(self, changes: Sequence[Change]) -> Iterator[Step]:
        """Yield the calls after which no firewall names a pruned network. They come first of all.

        Its subnets stand in until the file's rules arrive, so that nothing opens meanwhile.
        """
        for change in changes if self.networks else ():
            if change.kind != "VM" or change.is_new or change.name.lower() not in self._site.vms:
                continue
            [vm] = self._cluster.vms[change.name.lower()]
            rules = self._rules_of(vm)
            if any(peer_name(rule, "network") in self.networks for rule in rules):
                interim = [rule | {"peer": peer} for rule in rules for peer in self._peers_of(rule)]
                yield change, Call("PATCH", f"vms/{vm['id']}/firewall", {"rules": interim})

    def _peers_of(self, rule: View) -> Sequence[str | None]:
        if (network := peer_name(rule, "network")) in self.networks:
            return list(self._cluster.networks[network]["subnets"])
        # A node accepts no rule for a VM without an address.
        if (vm := peer_name(rule, "vm")) and vm not in self._addressed_vms:
            return []
        return [rule["peer"]]

    @cached_property
    def _addressed_vms(self) -> set[str]:
        networks = map(self._cluster.nics_on, self._cluster.networks)
        return {nic["vm"].lower() for nics in networks for nic in nics if nic["addresses"]}


def _delete(change: Change, path: str) -> None:
    change.is_deleted = True
    change.deletions.append(change.title)
    change.calls.append(Call("DELETE", path))
