"""Checks the steps that no node has planned, as a node of release 290191266 does not.

Without this, a file could prune a VM there and only then fail on a mistake that was plain before.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping

from novacron.cli.calls import quote_segment
from novacron.cli.client_errors import (
    NodeBusyError,
    NodeDeniedError,
    NodeRefusedError,
    ResourceMissingError,
)
from novacron.cli.declarative.changes import Call, Change
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.default_network import user_network
from novacron.cli.declarative.relative_names import is_own
from novacron.cli.declarative.site import Entry, Site
from novacron.cli.declarative.values import peer_name, write_size
from novacron.cli.declarative.vm_changes import compare_vm
from novacron.cli.declarative.vm_creation import check_hardware, image_defaults, why_unplaced
from novacron.cli.declarative.vm_state import ROOT_DISK, attachment
from novacron.cli.vm.nic_options import USER_NETWORK
from novacron.orchestration.networks import definition
from novacron.orchestration.networks.addresses import blocked_vlans
from novacron.orchestration.networks.records import GuestNetwork
from novacron.vm.errors import ProjectQuotaError, VmConflictError
from novacron.vm.networks.trunks import format_trunk, parse_trunk

_FILTER_FIELDS = {"ips", "anti_spoofing", "limit_bits_per_second"}


class UnplannedChecks:
    """Reports problems of the file. *networks* are as they will be."""

    def __init__(self, site: Site, cluster: Cluster, networks: Mapping[str, GuestNetwork]) -> None:
        self._site = site
        self._cluster = cluster
        self._networks = networks

    def check(self, changes: Iterable[Change]) -> None:
        site = self._site
        for change in (one for one in changes if not one.is_deleted):
            if change.kind == "network" and change.is_new:
                with site.checking(site.networks[change.name].line):
                    self._check_hosts(change.name)
            elif change.kind == "VM" and (wanted := site.vms.get(change.name.lower())):
                self._check_vm(wanted, change)

    def _check_hosts(self, name: str) -> None:
        """Raise if the hosts lack what a new network needs, such as its bridge."""
        cluster = self._cluster
        if cluster.record is None and cluster.project_differs:
            return  # The project is yet to be created.
        existing = [GuestNetwork.model_validate(one) for one in cluster.networks.values()]
        try:
            definition.check_new(self._networks[name], existing, "")
        except VmConflictError:
            return  # It takes over from another, of which the nodes would complain.
        with contextlib.suppress(NodeDeniedError, ResourceMissingError):
            try:
                cluster.send(Call("POST", f"networks/{name}/plan", self._site.networks[name]))
            except NodeBusyError as error:
                raise ValueError(f"{error.what}: {error.why}") from error

    def _check_vm(self, wanted: Entry, change: Change) -> None:
        site, cluster, before = self._site, self._cluster, len(self._site.problems)
        current: View = {}
        if not change.is_new:
            vm = cluster.planned_view(cluster.vms[wanted.name.lower()][0]["id"])
            current = compare_vm(site, cluster, vm, wanted)[1]
        for nic in wanted.get("nics", ()):
            with site.checking(nic.line):
                same = (
                    one for one in current.get("nics", ()) if attachment(one) == attachment(nic)
                )
                self._check_nic(nic, next(same, {}))
        with site.checking(wanted.line_of("firewall"), "firewall: "):
            self._check_firewall(wanted, current)
        if change.creation is None:
            return
        self._check_boot_source(wanted)
        if len(site.problems) == before:
            with site.checking(wanted.line, f"{wanted.name}: "):
                check_hardware(change.creation, image_defaults(cluster, wanted))
                if not cluster.project_differs:
                    self._check_placement(wanted, change.creation)

    def _check_nic(self, nic: Entry, old: View) -> None:
        cluster, name = self._cluster, nic.get("network", "")
        if name in ("", USER_NETWORK) and nic.keys() & _FILTER_FIELDS:
            raise ValueError("ips, anti_spoofing and rate_limit need a guest network")
        forbids = f"project {cluster.project} does not allow"
        if not old and name == USER_NETWORK and not user_network(cluster):
            raise ValueError(f"{forbids} the user network; an administrator can allow user-network")
        if not old and not is_own(name) and name not in cluster.shared("networks"):
            raise ValueError(
                f"{forbids} the network {name}; an administrator can add it to the project's networks"
            )
        after, network = {"anti_spoofing": True, **old, **nic}, self._networks.get(name)
        # A VM may keep a network that its project no longer sees.
        if not after.get("trunk") or (old and network is None and not is_own(name)):
            return
        if network is None or network.kind != "lan" or network.vlan is not None:
            raise ValueError("trunk needs a lan without a vlan")
        if after["anti_spoofing"]:
            raise ValueError("trunk needs anti_spoofing: false")
        if blocked := blocked_vlans(parse_trunk(nic.get("trunk", "")), network):
            raise ValueError(
                f"trunk: network {name} does not allow VLAN {format_trunk(blocked)}; an admin can add it to the network's trunk"
            )

    def _check_firewall(self, wanted: Entry, current: View) -> None:
        firewall, nics = (
            wanted.get("firewall", {}),
            [*current.get("nics", ()), *wanted.get("nics", ())],
        )
        is_joined = any((nic.get("network") or USER_NETWORK) != USER_NETWORK for nic in nics)
        if not is_joined and (firewall.get("rules") or "deny" in firewall.values()):
            raise ValueError("the VM needs a NIC on a guest network")
        kept = {nic.get("network") for nic in current.get("nics", ())}
        kept |= {peer_name(one, "network") for one in current.get("firewall", {}).get("rules", ())}
        for name in filter(None, (peer_name(one, "network") for one in firewall.get("rules", ()))):
            if name not in self._networks and (is_own(name) or name not in kept):
                raise ValueError(f"network {name} is neither in the file nor in the cluster")
            if name in self._networks and not self._networks[name].subnets:
                raise ValueError(f"network {name} has no subnet; give the LAN's subnet instead")

    def _check_boot_source(self, wanted: Entry) -> None:
        report, root = self._site.report, wanted.get("disks", {}).get(ROOT_DISK)
        if root is None and not any(map(wanted.get, ("image", "kernel", "isos"))):
            report(
                wanted.line,
                f"{wanted.name} is new, and needs an image, isos, a kernel or a disk named root",
            )
        for field in ("initrd", "append"):
            if wanted.get(field) and "kernel" not in wanted:
                report(wanted.line_of(field), f"{field} needs a kernel")
        image = self._cluster.find_image(wanted["image"]) if "image" in wanted else None
        if image and root and 0 < root.get("size_bytes", 0) < image["size_bytes"]:
            least = write_size(image["size_bytes"])
            report(root.line_of("size_bytes"), f"size: the image needs at least {least}")

    def _check_placement(self, wanted: Entry, request: View) -> None:
        """Ask the scheduler, leaving out what the file has yet to create or change."""
        site, cluster = self._site, self._cluster
        # Others may have yet to release its addresses and ports.
        if site.networks or site.prunes or site.vms.keys() & cluster.vms:
            request = {**request, "nics": [], "publish": [], "host_loopback": False}
        node = f"nodes/{quote_segment(wanted['node'])}/" if "node" in wanted else ""
        try:
            placement = cluster.send(Call("POST", f"{node}vms/plan", request))
        except NodeDeniedError:
            return  # A viewer may still see the difference.
        except NodeRefusedError as error:
            if error.node_code == ProjectQuotaError.code:
                return  # The file may free enough; the quota is checked for all of it.
            raise
        if not placement["candidates"]:
            raise ValueError(f"no node can host it: {why_unplaced(placement)}")
