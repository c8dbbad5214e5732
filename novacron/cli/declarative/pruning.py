"""The VMs, networks and schedules that a named file has created, and no longer lists."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from novacron.cli.declarative.changes import Call, Change
from novacron.cli.declarative.cluster import Cluster, View, is_reachable
from novacron.cli.declarative.pruned_devices import unlisted_nics
from novacron.cli.declarative.site import Site
from novacron.cli.declarative.values import peer_name, read_peer
from novacron.cli.declarative.vm_creation import referenced_vms
from novacron.cli.declarative.vm_state import attachment, read_state


class Pruning:
    def __init__(self, site: Site, cluster: Cluster) -> None:
        self._site = site
        self._cluster = cluster
        self._peers: set[str] = set()
        """What is deleted, as firewall rules name it."""
        self._rules: dict[str, list[View]] = {}
        self.networks: set[str] = set()
        self.nics: list[View] = []
        """Those of the deleted VMs."""

    def plan(self) -> list[Change]:
        """Return the deletions in an order that works, and plan the rest of the file without them."""
        site, cluster = self._site, self._cluster
        if not site.mark:
            return []
        schedules = [one for name, one in cluster.schedules.items() if name not in site.schedules]
        vms = [vm for name, found in cluster.vms.items() if name not in site.vms for vm in found]
        networks = [one for name, one in cluster.networks.items() if name not in site.networks]
        changes = []
        for kind, views, plan in (
            ("backup schedule", schedules, self._plan_schedule),
            ("VM", vms, self._plan_vm),
            ("network", networks, self._plan_network),
        ):
            for view in filter(site.has_created, views):
                changes.append(change := Change(kind, view["name"]))
                if site.prunes:
                    plan(change, view)
                else:
                    change.notes.append("no longer in the file; --prune deletes it")
        return changes

    def _plan_schedule(self, change: Change, schedule: View) -> None:
        change.notes.append("its backups stay, and no longer expire")
        _delete(change, f"backup-schedules/{schedule['name']}")

    def _plan_vm(self, change: Change, vm: View) -> None:
        name = vm["name"].lower()
        if vm.get("protect"):
            change.notes.append(
                f"no longer in the file, but protected; `novacron vm edit {vm['name']} --no-protect` ends that"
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
        if disks := [one["name"] for one in view["disks"] if one["kind"] == "disk"]:
            change.differences.append(f"disks to the trash: {', '.join(disks)}")
        if vm["state"] != "stopped":
            change.differences.append("state: running -> stopped")
            change.releases.append(Call("POST", f"vms/{vm['id']}/stop", {}))
        _delete(change, f"vms/{vm['id']}?trash=true")
        self.nics += view["nics"]
        self._cluster.vms[name].remove(vm)
        if not self._cluster.vms[name]:
            del self._cluster.vms[name]
            self._peers.add(f"vm:{name}")

    def _lines_that_name(self, vm: str) -> Iterator[int]:
        for other in self._site.vms.values():
            if field := referenced_vms(other).get(vm):
                yield other.line_of(field)
        for schedule in self._site.schedules.values():
            if vm in map(str.lower, schedule.get("vms", ())):
                yield schedule.line_of("vms")

    def _plan_network(self, change: Change, network: View) -> None:
        name = network["name"]
        if users := sorted(set(self._users_of(name))):
            change.notes.append(f"no longer in the file, but in use by {', '.join(users)}")
            return
        _delete(change, f"networks/{name}")
        self.networks.add(name)
        self._peers.add(f"network:{name}")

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

    def _rules_of(self, vm: View) -> list[View]:
        if vm["id"] not in self._rules:
            firewall = self._cluster.get(f"vms/{vm['id']}/firewall") if is_reachable(vm) else {}
            self._rules[vm["id"]] = firewall.get("rules", [])
        return self._rules[vm["id"]]

    def release_rules(self, changes: Sequence[Change]) -> None:
        """First remove the replaced rules that name something pruned, which would outlive it."""
        for change in changes if self._peers else ():
            name = change.name.lower()
            if (
                change.kind != "VM"
                or change.is_new
                or "rules" not in self._site.vms[name].get("firewall", {})
            ):
                continue
            [vm] = self._cluster.vms[name]
            change.releases += [
                Call("DELETE", f"vms/{vm['id']}/firewall/rules/{rule['number']}")
                for rule in reversed(self._rules_of(vm))
                if rule["peer"] and read_peer(rule["peer"]) in self._peers
            ]


def _delete(change: Change, path: str) -> None:
    change.is_deleted = True
    change.deletions.append(change.title)
    change.calls.append(Call("DELETE", path))
