"""Plans the VMs of a file, and checks them against each other and the cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from itertools import compress, zip_longest
from math import inf

from novacron.cli.calls import quote_segment
from novacron.cli.client_errors import NodeDeniedError, NodeRefusedError
from novacron.cli.declarative import keys
from novacron.cli.declarative.addresses import Addresses
from novacron.cli.declarative.changes import Call, Change, inline
from novacron.cli.declarative.cluster import Cluster, View, is_reachable
from novacron.cli.declarative.history import note_history, note_open_policies
from novacron.cli.declarative.nic_checks import NicChecks
from novacron.cli.declarative.site import Entry, Site
from novacron.cli.declarative.vm_changes import IMAGE_KINDS, compare_vm
from novacron.cli.declarative.vm_creation import (
    create_request,
    declared_password,
    in_creation_order,
    referenced_vms,
    why_unplaced,
    without_vms,
)
from novacron.cli.declarative.vm_state import ROOT_DISK, as_declaration
from novacron.cli.projects import NO_LIMIT
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.storage.disks import check_disk_name
from novacron.vm.devices.cdrom import DRIVE_SLOTS
from novacron.vm.storage.images.names import is_catalog_name


def plan_vms(
    site: Site, cluster: Cluster, networks: Mapping[str, GuestNetwork], addresses: Addresses
) -> list[Change]:
    """*networks* are those that the cluster will have by then."""
    # A VM that keeps its `after` is part of a cycle too.
    kept = {name: {"after": found[0].get("after", ())} for name, found in cluster.vms.items()}
    vms = {name: kept.get(name, {}) | site.vms.get(name, {}) for name in (*site.vms, *kept)}
    order = [name for name in in_creation_order(vms) if name in site.vms]
    for name in site.vms.keys() - order:
        site.report(site.vms[name].line_of("after"), "after: these VMs wait for each other")
    nic_checks = NicChecks(site, cluster, networks, addresses)
    planner = _Planner(site, cluster, nic_checks)
    changes = []
    for wanted in (site.vms[name] for name in order):
        with site.checking(wanted.line, f"{wanted.name}: "):
            changes.append(planner.plan(wanted))
    nic_checks.check_together()
    return changes


def shrink_first(site: Site, cluster: Cluster, changes: Sequence[Change]) -> None:
    """Under a quota, let stopped VMs give up their vCPUs and memory before others ask for them."""
    sizes = [field for field in ("cpus", "memory_bytes") if cluster.settings[field] != NO_LIMIT]
    for change in (one for one in changes if sizes and one.action == "update"):
        wanted = site.vms[change.name.lower()]
        vm: View = cluster.planned_view(cluster.vms[change.name.lower()][0]["id"])
        less = {field: wanted[field] for field in sizes if wanted.get(field, inf) < vm[field]}
        if less and "stopped" in (vm["state"], wanted["state"]):
            change.releases.append(Call("PATCH", f"vms/{vm['id']}", less))


class _Planner:
    def __init__(self, site: Site, cluster: Cluster, nic_checks: NicChecks) -> None:
        self._site = site
        self._cluster = cluster
        self._nic_checks = nic_checks

    def plan(self, wanted: Entry) -> Change:
        found = self._cluster.vms.get(wanted.name.lower())
        if not found:
            return self._plan_new(wanted)
        if len(found) > 1:
            raise ValueError(f"{len(found)} VMs have this name; rename one")
        if not is_reachable(found[0]):
            raise ValueError(f"its node {found[0]['node']} is unreachable")
        vm = self._cluster.planned_view(found[0]["id"])
        change, current = compare_vm(self._site, self._cluster, vm, wanted)
        nics = self._check(wanted, current, change)
        note_history(self._cluster, change, wanted, current, nics, self._nic_checks.own_default)
        return change

    def _plan_new(self, wanted: Entry) -> Change:
        before = len(self._site.problems)
        change = Change("VM", wanted.name, is_new=True)
        self._check(wanted, {}, change)
        for field in IMAGE_KINDS.keys() & wanted.keys():
            self._check_image(wanted.line_of(field), wanted[field], IMAGE_KINDS[field])
        if len(self._site.problems) == before:
            absent = self._site.vms.keys() - self._cluster.vms.keys()
            change.creation = create_request(wanted.name, without_vms(wanted, absent))
            with self._site.checking(wanted.line_of("password_file")):
                change.creation |= declared_password(wanted)
            if "where" in wanted and not self._cluster.project_differs:
                self._check_labels(wanted, change.creation)
        hidden = {key.name for key in keys.VM.values() if key.hidden}
        change.differences = [
            f"{name}: {'(not shown)' if name in hidden else inline(value)}"
            for name, value in as_declaration(wanted).items()
        ]
        note_open_policies(change, wanted, {})
        return change

    def _check(self, wanted: Entry, current: View, change: Change) -> Sequence[View]:
        """Report the problems of a VM, and return the NICs that it will have."""
        site, kept = self._site, referenced_vms(current)
        for name, field in referenced_vms(wanted).items():
            if not (name in site.vms or name in self._cluster.vms or name in kept):
                site.report(
                    wanted.line_of(field),
                    f"{field}: VM {name} is neither in the file nor in the cluster",
                )
        disks = wanted.get("disks", {})
        for name in disks.keys() - current.get("disks", {}).keys():
            with site.checking(disks[name].line):
                check_disk_name(name)
                has_image = name == ROOT_DISK and "image" in wanted and not current
                if "size_bytes" not in disks[name] and not has_image:
                    raise ValueError(f"the new disk {name} needs a size")
        kept_pools = {one["pool"] for one in current.get("disks", {}).values()}
        for entry in (wanted, *disks.values()):
            if "pool" in entry and entry["pool"] not in kept_pools:
                with site.checking(entry.line_of("pool")):
                    self._check_pool(entry["pool"])
        for iso, inserted in zip_longest(wanted.get("isos", ()), current.get("isos", ())):
            if iso and self._cluster.image_name(iso, current.get("images", ())) != inserted:
                self._check_image(wanted.line_of("isos"), iso, "iso")
        nics = self._nic_checks.check(wanted, current, change)
        self._check_boot_order(wanted, current, nics)
        return nics

    def _check_pool(self, pool: str) -> None:
        cluster = self._cluster
        if (allowed := cluster.settings["pools"]) and pool not in allowed:
            raise ValueError(
                f"project {cluster.project} does not allow the pool {pool}; use {', '.join(allowed)}"
            )
        if pool not in cluster.pools:
            raise ValueError(f"no node has the pool {pool}")

    def _check_boot_order(self, wanted: Entry, current: View, nics: Sequence[View]) -> None:
        devices = {
            *wanted.get("disks", ()),
            *current.get("disks", [ROOT_DISK]),
            *current.get("drives", ()),
        }
        devices.update(compress(DRIVE_SLOTS, wanted.get("isos", ())))
        devices.update(nic["name"] or f"net{number}" for number, nic in enumerate(nics))
        for name in wanted.get("boot_order", ()):
            if name.lower() not in devices:
                self._site.report(
                    wanted.line_of("boot_order"),
                    f"boot_order: no device {name}; choose from {', '.join(sorted(devices))}",
                )

    def _check_image(self, line: int, reference: str, kind: str) -> None:
        image = self._cluster.find_image(reference)
        if image is None and kind == "disk" and is_catalog_name(reference):
            return  # The scheduler checks the name, and downloads the image.
        if image is None:
            option = " --kind boot" if kind == "boot" else ""
            self._site.report(
                line, f"image {reference} not found; add it with `novacron image import{option}`"
            )
        elif image["kind"] != kind:
            self._site.report(line, f"image {reference} is of kind {image['kind']}, not {kind}")

    def _check_labels(self, wanted: Entry, request: View) -> None:
        """Ask the scheduler: a creation on a named node, or on the only one, ignores ``where``."""
        request = {**request, "nics": [], "publish": [], "host_loopback": False}
        node = f"nodes/{quote_segment(wanted['node'])}/" if "node" in wanted else ""
        # The plan of the creation has any refusal, and a viewer may still see the difference.
        with contextlib.suppress(NodeDeniedError, NodeRefusedError):
            placement = self._cluster.send(Call("POST", f"{node}vms/plan", request))
            if not placement["candidates"]:
                raise ValueError(f"no node can host it: {why_unplaced(placement)}")
