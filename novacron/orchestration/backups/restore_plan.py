"""What ``restore --all`` creates. Pure.

Backups were made at different times, and so may disagree on a network, an address or a port. The
newest wins, and a deleted VM comes after all living ones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Any

from novacron.orchestration.backups.lineage import is_own
from novacron.orchestration.backups.records import Schedule
from novacron.orchestration.backups.restore_selection import Choice, Selection
from novacron.orchestration.networks import definition
from novacron.orchestration.networks.addresses import addresses_of, first_free, why_unusable
from novacron.orchestration.networks.ledger import listen_addresses_overlap, port_key, port_label
from novacron.orchestration.networks.records import GuestNetwork, NicRecord
from novacron.orchestration.networks.requests import CreateNetwork
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.backups.manifest import Lineage, Manifest, VmAtSite
from novacron.vm.errors import VmError
from novacron.vm.spec import Nic, Publish, Vm


class Present(Record):
    """What the cluster has already."""

    vms: Sequence[Lineage] = ()
    networks: Mapping[str, GuestNetwork] = {}
    nics: Sequence[NicRecord] = ()
    schedules: Collection[str] = ()
    targets: Collection[str] = ()
    away: Sequence[VmAtSite] = ()


class PlannedVm(Record):
    choice: Choice
    vm: Vm  # the backup's, with the name, addresses and ports that it gets
    saved: Vm


class Plan(Record):
    vms: Sequence[PlannedVm]  # in the order of their restores
    existing: Sequence[str]
    left_out: Sequence[str]
    away: Sequence[str]
    networks: Sequence[CreateNetwork]
    schedules: Sequence[Schedule]
    """They still name VMs by their former ids."""
    notes: Sequence[str]


def missing(selection: Selection, vms: Sequence[Lineage]) -> list[Choice]:
    """Return the chosen VMs whose name and id the cluster lacks."""
    taken = {key for vm in vms for key in (vm.id, vm.name.lower())}
    return [one for one in selection.choices if not {one.vm.id, one.vm.name.lower()} & taken]


def at_other_sites(selection: Selection, present: Present) -> dict[str, str]:
    """Return by id the sites that have missing VMs, which would run twice if they were restored."""
    away = _by_id_and_name(present.away)
    return {c.vm.id: site for c in missing(selection, present.vms) if (site := _site_of(c, away))}


def _by_id_and_name(vms: Sequence[VmAtSite]) -> dict[str, VmAtSite]:
    return {key: vm for vm in vms for key in (vm.id, vm.name.lower())}


def _site_of(choice: Choice, away: Mapping[str, VmAtSite]) -> str:
    """A living namesake is another VM. A deleted one must not block the way back with its name."""
    vm = away.get(choice.vm.id) or away.get(choice.vm.name.lower())
    return vm.site if vm and (choice.deleted or choice.vm.id in (vm.id, *vm.ancestors)) else ""


def _notes_on_sites(
    selection: Selection, absent: Sequence[Choice], sites: Mapping[str, str]
) -> Iterator[str]:
    earlier = {seen.cluster: _by_id_and_name(seen.outline.away) for seen in selection.clusters}
    for choice in absent:
        name = choice.vm.name
        if site := sites.get(choice.vm.id):
            yield (
                f"left out {name}: it has gone to site {site}; if that site is lost, promote the "
                f"VM's copy, or run `novacron site revoke {site}` and then this command again"
            )
        # An outline leaves nothing out, because that site may have been lost since.
        elif choice.deleted and (site := _site_of(choice, earlier.get(choice.cluster, {}))):
            yield f"{name} counts as deleted, but had gone to site {site}, which may still run it"


def _is_restored_as(choice: Choice, vm: Lineage) -> bool:
    # Under the name in the outline, which proves a move to another project since the backup.
    return is_own(choice.backup._replace(vm_name=choice.vm.name), vm)


def new_ids(
    selection: Selection, vms: Sequence[Lineage], away: Sequence[VmAtSite] = ()
) -> dict[VmId, VmId]:
    """Return the id of the one of *vms* that was restored for each former id."""
    by_name = {vm.name.lower(): vm for vm in vms}
    alive = {vm.id for vm in vms} | {vm.id for vm in away}
    pairs = [
        (one.vm, vm.id)
        for one in selection.choices
        if (vm := by_name.get(one.vm.name.lower())) and _is_restored_as(one, vm)
    ]
    chosen = {one.vm.id for one in selection.choices}
    found = {
        VmId(id): new for old, new in reversed(pairs) for id in old.ancestors if id not in chosen
    }
    found |= {old.id: new for old, new in pairs}
    return {old: new for old, new in found.items() if old not in alive}


def relinked(schedule: Schedule, plan: Plan, new_ids: Mapping[VmId, str]) -> Schedule:
    """Return *schedule* with the ids of the restored VMs.

    One that runs has followed its VMs so far, and must not pass from a deleted one to its drill.
    """
    if schedule.vms is None:
        return schedule
    if not schedule.paused:
        planned = {vm.choice.vm.id for vm in plan.vms}
        new_ids = {old: new for old, new in new_ids.items() if old in planned}
    vms = {new_ids.get(id, id): name for id, name in schedule.vms.items()}
    return schedule.model_copy(update={"vms": vms})


def plan(
    selection: Selection,
    manifests: Mapping[str, Manifest],
    present: Present,
    target: str,
    *,
    skip_deleted: bool = False,
) -> Plan:
    """*manifests* are by backup id; a VM whose manifest is unreadable is passed over."""
    absent = missing(selection, present.vms)
    absent_ids = {one.vm.id for one in absent}
    existing = [one for one in selection.choices if one.vm.id not in absent_ids]
    by_name = {vm.name.lower(): vm for vm in present.vms}
    notes = [*selection.notes] + [
        f"another VM has the name {one.vm.name}; `novacron backup restore {one.backup.id[:8]} --name NEW` restores the former one"
        for one in existing
        if (vm := by_name.get(one.vm.name.lower())) and not _is_restored_as(one, vm)
    ]
    sites = at_other_sites(selection, present)
    notes += _notes_on_sites(selection, absent, sites)
    away = [one for one in absent if one.vm.id in sites]
    absent = [one for one in absent if one.vm.id not in sites]
    left_out = [one.vm.name for one in absent if one.deleted and skip_deleted]
    wanted = [
        (one, manifests[one.backup.id])
        for one in absent
        if one.backup.id in manifests and not (one.deleted and skip_deleted)
    ]
    networks = dict(present.networks)
    created = [*_new_networks(_definitions(selection, wanted), networks, notes)]
    claims = _Claims(networks, present.nics, notes)
    # All keep what they can before any gets a new address, which might be a later VM's.
    kept = [claims.keep(_as_last_seen(one, manifest.vm, notes)) for one, manifest in wanted]
    vms = [
        PlannedVm(one, claims.fill(vm), manifest.vm)
        for (one, manifest), vm in zip(wanted, kept, strict=True)
    ]
    schedules = _paused_schedules(selection, present, target, notes)
    existing_names, away_names = ([one.vm.name for one in some] for some in (existing, away))
    return Plan(vms, existing_names, left_out, away_names, created, schedules, notes)


def _as_last_seen(choice: Choice, vm: Vm, notes: list[str]) -> Vm:
    changes = {"name": choice.vm.name}
    if choice.deleted and vm.autostart == "always":
        changes["autostart"] = "last"
        notes.append(f"{choice.vm.name}: it was deleted, and so does not start with its node")
    return vm.model_copy(update=changes)


def _definitions(
    selection: Selection, wanted: Sequence[tuple[Choice, Manifest]]
) -> Iterator[dict[str, Any]]:
    """Yield all definitions of networks, the winning ones first."""
    # Choices without an outline lead only where their backups are newer than every outline.
    listed = {vm.id for seen in selection.clusters for vm in seen.outline.vms}
    for choice, manifest in wanted:
        if not choice.deleted and choice.vm.id not in listed:
            yield from manifest.networks
    for seen in selection.clusters:
        yield from seen.outline.networks
    for _, manifest in wanted:
        yield from manifest.networks


def _new_networks(
    definitions: Iterator[dict[str, Any]], networks: dict[str, GuestNetwork], notes: list[str]
) -> Iterator[CreateNetwork]:
    """Yield the networks to create, and add them to *networks*."""
    judged = set(networks)
    for fields in definitions:
        if (name := str(fields.get("name"))) in judged:
            continue
        judged.add(name)
        known = {key: value for key, value in fields.items() if key in CreateNetwork.model_fields}
        if any(definition.is_default_beside(name, one) for one in networks.values()):
            known["default"] = False
        try:
            request = CreateNetwork(**known)
            network = definition.define(request)
            definition.check_new(network, networks.values(), "")
        except VmError as exc:
            notes.append(f"left out network {name}: {exc.why or exc.what}")
        except ValueError:
            notes.append(f"left out network {name}: its definition is invalid")
        else:
            networks[name] = network
            yield request


class _Claims:
    """Who has each address and each published port."""

    def __init__(
        self, networks: Mapping[str, GuestNetwork], nics: Sequence[NicRecord], notes: list[str]
    ) -> None:
        self._networks = networks
        self._notes = notes
        self._addresses = {(nic.network, one): nic.vm_name for nic in nics for one in nic.addresses}
        self._ports: dict[str, list[tuple[Publish, str, bool]]] = {}
        """By protocol and number: the port, its VM, and whether a gateway publishes it."""
        self._lost: dict[tuple[str, str], list[str]] = {}
        """By VM name and NIC id: why it does not keep an address."""
        for nic in nics:
            for port in nic.publish:
                self._ports.setdefault(port_key(port), []).append((port, nic.vm_name, True))

    def keep(self, vm: Vm) -> Vm:
        """Claim what is still free of the VM's addresses and ports, and return it without the rest."""
        return vm.model_copy(update={"nics": tuple(self._keep(vm.name, nic) for nic in vm.nics)})

    def _keep(self, name: str, nic: Nic) -> Nic:
        ports = tuple(port for port in nic.publish if self._claim_port(name, port, nic))
        changes: dict[str, object] = {"publish": ports}
        network = self._networks.get(nic.network or "")
        for address in addresses_of(nic) if network else ():
            why = why_unusable(ip_address(address), network) if network else ""
            if (
                not why
                and (holder := self._addresses.setdefault((nic.network, address), name)) != name
            ):
                why = f"{address} belongs to {holder}"
            if why:
                changes[f"ipv{ip_address(address).version}"] = None
                self._lost.setdefault((name, nic.id), []).append(why)
        return nic.model_copy(update=changes)

    def _claim_port(self, name: str, port: Publish, nic: Nic) -> bool:
        on_gateway, claims = nic.kind == "private", self._ports.setdefault(port_key(port), [])
        for other, holder, other_on_gateway in claims:
            # The ports of user NICs belong to one host, and a gateway leaves loopback alone.
            is_local = any(one.host_address.startswith("127.") for one in (port, other))
            competes = (on_gateway or other_on_gateway) and not is_local and holder != name
            if competes and listen_addresses_overlap(port.host_address, other.host_address):
                self._notes.append(
                    f"{name}: {port_label(port)} belongs to {holder}, so it is not published"
                )
                return False
        claims.append((port, name, on_gateway))
        return True

    def fill(self, vm: Vm) -> Vm:
        """Give the VM's NICs free addresses in place of those that they have lost."""
        return vm.model_copy(update={"nics": tuple(self._fill(vm.name, nic) for nic in vm.nics)})

    def _fill(self, name: str, nic: Nic) -> Nic:
        if not (reasons := self._lost.get((name, nic.id))):
            return nic
        network = self._networks[nic.network or ""]

        def is_taken(address: str) -> bool:
            return address in network.gateways or (network.name, address) in self._addresses

        for subnet in map(ip_network, network.subnets if network.kind == "private" else ()):
            field = f"ipv{subnet.version}"
            if getattr(nic, field) is None and (free := first_free(subnet, 0, is_taken)):
                self._addresses[network.name, free] = name
                nic = nic.model_copy(update={field: free})
        has = " and ".join(addresses_of(nic)) or "an address by DHCP"
        self._notes.append(
            f"{name}: {' and '.join(reasons)}, so it gets {has} in network {network.name}"
        )
        return nic


def _paused_schedules(
    selection: Selection, present: Present, target: str, notes: list[str]
) -> list[Schedule]:
    """Paused, because a drill must neither write to production's target nor prune it."""
    found: dict[str, Schedule] = {}
    for seen in selection.clusters:
        for fields in (*seen.outline.schedules, *seen.outline.member_schedules):
            try:
                schedule = Schedule.model_validate(fields)
            except ValueError:
                notes.append(f"left out schedule {fields.get('name')}: its definition is invalid")
                continue
            if schedule.name in found or schedule.name in present.schedules:
                continue
            # This cluster may know the target under another name.
            goes_to = target if schedule.target == seen.outline.target else schedule.target
            if goes_to == target or goes_to in present.targets:
                found[schedule.name] = schedule.model_copy(
                    update={"target": goes_to, "paused": True}
                )
            else:
                notes.append(
                    f"left out schedule {schedule.name}: add its backup target {goes_to}, and run the command again"
                )
    return [*found.values()]
