"""Works out the NICs that each VM will have, for the order in which addresses and ports move.

The node judges whether a VM may have them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from novacron.cli.declarative.addresses import Addresses
from novacron.cli.declarative.changes import Change
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.default_network import implied_network, user_network
from novacron.cli.declarative.ports import Ports
from novacron.cli.declarative.relative_names import is_own
from novacron.cli.declarative.site import Entry, Site
from novacron.cli.declarative.values import peer_name
from novacron.cli.declarative.vm_changes import new_addresses, why_addresses_stay
from novacron.cli.declarative.vm_state import attachment
from novacron.cli.vm.nic_options import USER_NETWORK
from novacron.orchestration.networks.addresses import (
    parse_mac,
    parse_one_per_version,
    why_unusable,
)
from novacron.orchestration.networks.records import GuestNetwork
from novacron.vm.spec import MAX_NICS


class NicChecks:
    def __init__(
        self,
        site: Site,
        cluster: Cluster,
        networks: Mapping[str, GuestNetwork],
        addresses: Addresses,
    ) -> None:
        self._site = site
        self._cluster = cluster
        self._networks = networks
        self._addresses = addresses
        self._default = implied_network(cluster, networks)
        self._ports = Ports(site, cluster, networks, self._default)
        self._unaddressed: set[str] = set()

    @property
    def own_default(self) -> str | None:
        """The implied network, unless it is the default only through an earlier version of the file."""
        name = self._default or ""
        if name not in self._networks or not self._networks[name].default:
            return self._default
        if name in self._site.networks:
            is_leftover = not self._site.networks[name].get("default")
        else:
            is_leftover = self._site.has_created(self._cluster.networks.get(name, {}))
        return user_network(self._cluster) if is_leftover else name

    def check(self, vm: Entry, current: View, change: Change) -> list[dict[str, Any]]:
        """Report the problems of *vm*, and return its future NICs. A new VM has no *current*."""
        nics = [dict(one) for one in current.get("nics", ())]
        self._addresses.hold(vm.name, nics)
        self._addresses.release(current.get("pruned_nics", ()))
        unmatched = [*nics]
        if self._default in self._networks and not current and "nics" not in vm:
            vm["nics"] = [nic := Entry("", vm.line)]
            nic["network"] = self._default
            if self.own_default != self._default:
                change.notes.append(f"nics: {self._default} is still the default network")
        for nic in vm.get("nics", ()):
            with self._site.checking(nic.line):
                old = next((one for one in unmatched if attachment(one) == attachment(nic)), None)
                if old is None:
                    self._add_nic(vm, nic, nics, is_new_vm=not current)
                    continue
                unmatched.remove(old)
                if (new := new_addresses(nic, old)) and not why_addresses_stay(vm, current, old):
                    self._check_addresses(nic)
                    self._addresses.move(change, current["id"], nic, dict(old), new)
                    old |= new
        if added := nics[len(current.get("nics", ())) :]:
            self._note_kept_names(vm, change, added, unmatched, current.get("pruned_nics", ()))
        if not current and not nics and not self._default:
            change.notes.append(f"no NIC: project {self._cluster.project} may use no network")
        elif not current and not nics:
            if "nics" in vm:
                self._site.report(
                    vm.line_of("nics"), "a new VM needs a NIC; omit nics for the default"
                )
            nics = [{"name": "net0", "kind": "user", "network": USER_NETWORK}]
        if vm.get("host_loopback") and all(one["kind"] != "user" for one in nics):
            self._site.report(
                vm.line_of("host_loopback"), "host_loopback needs a NIC on the network user"
            )
        if not any(one["kind"] == "private" or one.get("ips") for one in nics):
            self._unaddressed.add(vm.name.lower())
        self._ports.plan(vm, current, change, nics)
        return nics

    def _note_kept_names(
        self,
        vm: Entry,
        change: Change,
        added: Sequence[View],
        unlisted: Sequence[View],
        pruned: Sequence[View],
    ) -> None:
        """A guest's settings are bound to the name that an imported NIC has kept with its number."""
        successors = {one["name"]: attachment(one) for one in added}
        for old in pruned:
            if name := old["kept_name"]:
                new = successors.get(old["name"])
                heir = f"the new NIC on {new}" if new else "no new NIC"
                change.notes.append(f"{heir} gets the name {name} in the guest")
        for old in unlisted:
            if name := old["kept_name"]:
                remove = f"novacron vm nic remove {self._cluster.full_name(vm.name)} {old['name']}"
                change.notes.append(
                    f"a new NIC gets another name in the guest than {name}, which stays with the NIC on {attachment(old)}; to pass that name on, first run `{remove}`"
                )

    def check_together(self) -> None:
        """Report what is wrong between the VMs, once each has been checked."""
        self._check_peers()
        self._ports.check()
        self._addresses.check()

    def _add_nic(
        self, vm: Entry, nic: Entry, nics: list[dict[str, Any]], *, is_new_vm: bool
    ) -> None:
        place = attachment(nic)
        if len(nics) >= MAX_NICS:
            raise ValueError(f"a VM can have at most {MAX_NICS} NICs")
        if place in map(attachment, nics):
            raise ValueError(f"{vm.name} already has a NIC on {place}")
        if "bridge" in nic and not is_new_vm:
            return  # The comparison refuses it.
        kind = "bridge" if "bridge" in nic else "user"
        if place in self._networks:
            kind = self._networks[place].kind
        name = min({f"net{n}" for n in range(MAX_NICS)} - {one["name"] for one in nics})
        nics.append({**nic, "name": name, "kind": kind})
        if "bridge" in nic and (len(nics) > 1 or "mac" in nic):
            raise ValueError("a NIC on a bridge must be the first, and takes no mac; use a lan")
        self._check_addresses(nic)
        self._addresses.add(vm.name, nic)

    def _check_addresses(self, nic: Entry) -> None:
        """Raise unless they can be compared with those of other NICs."""
        if "mac" in nic:
            parse_mac(nic["mac"], "mac")
        addresses = parse_one_per_version(nic.get("ips", ()), "ips")
        name = nic.get("network", USER_NETWORK)
        if name != USER_NETWORK and is_own(name) and name not in self._networks:
            is_listed = name in self._site.networks
            cause = "invalid" if is_listed else "neither in the file nor in the cluster"
            raise ValueError(f"network {name} is {cause}")
        for address in addresses if name in self._networks else ():
            if why := why_unusable(address, self._networks[name]):
                raise ValueError(f"ips: cannot use {address}: {why}")

    def _check_peers(self) -> None:
        """A firewall matches a VM by its reserved address."""
        for vm in self._site.vms.values():
            for rule in vm.get("firewall", {}).get("rules", ()):
                name = peer_name(rule, "vm")
                undeclared = () if name in self._site.vms else self._cluster.vms.get(name, ())
                if name in self._unaddressed or any(not one.get("networks") for one in undeclared):
                    self._site.report(
                        vm.line_of("firewall"),
                        f"firewall: {name} has no reserved address in a guest network",
                    )
