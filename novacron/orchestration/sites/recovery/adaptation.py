"""Fits a partner's spec to this site, so that it reaches only what the pairing grants. Pure.

A network or project that is not granted refuses the VM, because the operator must decide. A way to
the host is dropped with a note, unless the VM's project allows it. ``default`` allows none here: it
is unrestricted for this site's own administrators, and not for those of another.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from ipaddress import ip_address, ip_network
from typing import Any

from pydantic import Field

from novacron.files.stored import Stored
from novacron.orchestration.frame.records.pairings import Grants
from novacron.orchestration.frame.records.projects import usual_max_cpu_shares
from novacron.orchestration.host.device_limits import with_limits_of
from novacron.orchestration.host.relations import renamed
from novacron.orchestration.networks.addresses import addresses_of, parse_mac, why_unusable
from novacron.orchestration.networks.firewall_rules import MAX_RULES
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.requests import CreateNetwork
from novacron.orchestration.projects.core import needs_of
from novacron.orchestration.sites.copies.records import Policy
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.record import Record
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import ProjectRuleError, VmInvalidError, VmNotFoundError
from novacron.vm.networks.drivers import USER_NETWORK, driver_of
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.settings import DEFAULT_CPU_SHARES
from novacron.vm.spec import Firewall, Nic, Vm
from novacron.vm.storage.pool import LOCAL


class Former(Stored):
    """What a VM had on this site's hosts. Only this site writes it, so it needs no grant."""

    name: str
    pool: str
    disk_pools: dict[str, str]
    nics: tuple[Nic, ...]
    pci_devices: tuple[str, ...]
    cpu_model: str
    managed_by: dict[str, str] = Field(default_factory=dict)
    ancestors: dict[str, float] = Field(default_factory=dict)
    instance_id: str | None = None
    copied_from: str = ""
    former_names: tuple[str, ...] = ()
    created_at: float = 0.0
    tags: tuple[str, ...] = ()
    cpu_shares: int = DEFAULT_CPU_SHARES
    pairing: str = ""
    """The site that it went to. Any other could claim the VM's id, and so these rights."""


def former_of(vm: Vm, pairing: str = "") -> Former:
    return Former(
        pairing=pairing,
        name=vm.name,
        pool=vm.pool,
        disk_pools={disk.id: disk.pool for disk in writable_disks(vm)},
        nics=vm.nics,
        pci_devices=vm.pci_devices,
        cpu_model=vm.cpu_model,
        managed_by=vm.managed_by,
        ancestors=vm.ancestors,
        instance_id=vm.instance_id,
        copied_from=vm.copied_from,
        former_names=vm.former_names,
        created_at=vm.created_at,
        tags=vm.tags,
        cpu_shares=vm.cpu_shares,
    )


class Terms(Record):
    """What this site offers one VM of the partner *site*."""

    site: str
    grants: Grants
    policy: Policy
    allows: tuple[str, ...]
    """The ways to a host that the VM's project allows here."""
    networks: Mapping[str, GuestNetwork]
    former: Former | None = None
    max_cpu_shares: int = 0  # as the VM's project has it here


class Adapted(Record):
    vm: Vm
    missing_networks: dict[str, CreateNetwork]
    """The granted private networks that this site has yet to create."""
    notes: list[str]


def with_chosen_networks(vm: Vm, terms: Terms, chosen: Mapping[str, str]) -> Terms:
    """The operator's map overrides the protection's, and the NICs that a returning VM had."""
    policy = terms.policy.model_copy(update={"network_map": {**terms.policy.network_map, **chosen}})
    if terms.former is None:
        return terms._replace(policy=policy)
    mapped = {nic.id for nic in vm.nics if driver_of(nic).network_name in chosen}
    nics = tuple(nic for nic in terms.former.nics if nic.id not in mapped)
    return terms._replace(policy=policy, former=terms.former.model_copy(update={"nics": nics}))


def pool_map(vm: Vm, terms: Terms, fallback: str) -> dict[str, str]:
    """Return this site's pool for each of the partner's. *fallback* is that of the copy."""
    granted = terms.grants.pools or (LOCAL,)
    found = {}
    for pool in {vm.pool, *(disk.pool for disk in vm.disks)}:
        wanted = terms.policy.pool_map.get(pool, pool)
        found[pool] = wanted if wanted in granted else fallback
    if former := terms.former:
        # A disk that was added at the partner joins those with which it shares a pool there.
        for disk in reversed(writable_disks(vm)):
            found[disk.pool] = former.disk_pools.get(disk.id, found[disk.pool])
        found[vm.pool] = former.pool
    return found


def former_disk_pools(vm: Vm, terms: Terms, chosen: Collection[str] = ()) -> dict[str, str]:
    """Return, by id, the pool that each disk has left, which overrides :func:`pool_map`.

    The disks in those of the partner's pools for which the operator has *chosen* one are left out.
    """
    left = terms.former.disk_pools if terms.former else {}
    return {
        disk.id: left[disk.id]
        for disk in writable_disks(vm)
        if disk.id in left and disk.pool not in chosen
    }


def without_lost_pools(
    vm: Vm, terms: Terms, present: Collection[str], fallback: str
) -> tuple[Terms, set[str]]:
    """Replace the former pools that are not *present* with *fallback*, and also return those."""
    if (former := terms.former) is None:
        return terms, set()
    lost = {former.pool, *former_disk_pools(vm, terms).values()}.difference(present)
    disks = {id: fallback if pool in lost else pool for id, pool in former.disk_pools.items()}
    changes = {"pool": fallback if former.pool in lost else former.pool, "disk_pools": disks}
    return terms._replace(former=former.model_copy(update=changes)), lost


def adapt(vm: Vm, terms: Terms, definitions: Iterable[Mapping[str, Any]]) -> Adapted:
    """*definitions* are those of the VM's networks at the partner. Raises VmError."""
    project, former = project_of(vm.name), terms.former
    if project not in terms.grants.projects and not (former and project_of(former.name) == project):
        raise _not_granted_error(vm, terms, "project", project, terms.grants.projects)
    if project == DEFAULT_PROJECT:
        terms = terms._replace(allows=())
    known = {str(one.get("name")): one for one in definitions}
    adapted = Adapted(vm, {}, [])
    nics = tuple(
        _own_nic(nic, terms, adapted.notes) or _partners_nic(nic, terms, known, adapted)
        for nic in vm.nics
    )
    if len({driver_of(nic).network_name for nic in nics if nic.kind != "bridge"}) < sum(
        nic.kind != "bridge" for nic in nics
    ):
        raise VmInvalidError(
            f"cannot connect {vm.name}",
            why="two of its NICs would be in the same network",
            remedy=f"map each to another with --map-network; for a switch, give that to `novacron site protect` at {terms.site}",
        )
    renames = {old.network: new.network for old, new in zip(vm.nics, nics, strict=True)}
    changes = {
        "nics": nics,
        "firewall": vm.firewall and _firewall(vm, vm.firewall, terms, renames),
        "pci_devices": _pci_devices(vm, terms, adapted.notes),
        "cpu_model": _cpu_model(vm, terms, adapted.notes),
        "cpu_shares": _cpu_shares(vm, terms, adapted.notes),
        # A rename at the partner counts like one here.
        "name": former.name if former else vm.name,
        "former_names": former.former_names if former else (),
        "managed_by": former.managed_by if former else {},
        # The partner's would give it the backups of other VMs.
        "ancestors": former.ancestors if former else {},
    }
    return adapted._replace(vm=renamed(vm.model_copy(update=changes).with_name(vm.name), vm.name))


def former_nic(nic: Nic, terms: Terms) -> Nic | None:
    """Return the NIC as it was when the VM left this site, if its network still exists."""
    for old in terms.former.nics if terms.former else ():
        is_same = (old.id, old.mac.lower(), old.slot) == (nic.id, nic.mac.lower(), nic.slot)
        if is_same and (old.network is None or old.network in terms.networks):
            return old
    return None


def _own_nic(nic: Nic, terms: Terms, notes: list[str]) -> Nic | None:
    """Return the former NIC with the partner's model, ring and rate limit, which need no grant."""
    if (own := former_nic(nic, terms)) is None:
        return None
    if nic.model != own.model:
        own = own.model_copy(update={"model": nic.model, "queues": 1})
    own = own.model_copy(update={"receive_ring": nic.receive_ring})
    if nic.network and own.network:  # No other NIC can have a limit.
        own = with_limits_of(nic, own)
    undone = {
        "addresses": not set(addresses_of(nic)) <= set(addresses_of(own)),
        "published ports": any(port not in own.publish for port in nic.publish),
        "rate limit": nic.limit_bits_per_second not in (0, own.limit_bits_per_second),
        "trunk": nic.trunk not in ((), own.trunk),
        "exemption from anti-spoofing": own.network and own.anti_spoofing and not nic.anti_spoofing,
        "access to the host's loopback": (
            nic.kind == "user" and nic.host_loopback and not own.host_loopback
        ),
    }
    if titles := " and ".join(title for title, is_undone in undone.items() if is_undone):
        notes.append(
            f"its NIC {own.mac} has its former settings again, without the {titles} from site {terms.site}"
        )
    return own


def _partners_nic(
    nic: Nic, terms: Terms, definitions: Mapping[str, Mapping[str, Any]], adapted: Adapted
) -> Nic:
    vm, notes = adapted.vm, adapted.notes
    source = driver_of(nic).network_name
    name = terms.policy.network_map.get(source, source).lower()
    if name not in terms.grants.networks:
        raise _not_granted_error(vm, terms, "network", name, terms.grants.networks)
    mac = parse_mac(nic.mac, f"cannot connect {vm.name}")
    new = Nic(id=nic.id, mac=mac, slot=nic.slot, model=nic.model, host_loopback=False)
    changes: dict[str, object] = {"receive_ring": nic.receive_ring}
    if name == USER_NETWORK:
        kind = "user"
        if nic.kind == "user" and nic.host_loopback:
            changes["host_loopback"] = _allows(terms, "loopback", "the host's loopback", notes)
    else:
        network = terms.networks.get(name)
        if network is None:
            adapted.missing_networks[name] = _definition(vm, name, definitions.get(source))
        kind = network.kind if network else "private"
        changes |= {"kind": kind, "network": name, "mtu": nic.mtu, "queues": nic.queues}
        new = with_limits_of(nic, new)
        changes |= _addresses(vm, nic, network, notes)
        is_unfiltered = nic.kind == "bridge" or not nic.anti_spoofing
        if is_unfiltered and _allows(terms, "spoofing", "a NIC without anti-spoofing", notes):
            changes |= {"anti_spoofing": False, "trunk": nic.trunk if kind == "lan" else ()}
    if nic.publish and kind != "lan" and _allows(terms, "ports", "its published ports", notes):
        changes["publish"] = nic.publish
    return new.model_copy(update=changes)


def _addresses(vm: Vm, nic: Nic, network: GuestNetwork | None, notes: list[str]) -> dict[str, str]:
    found = {}
    for text in addresses_of(nic):
        try:
            address = ip_address(text)
        except ValueError:
            raise _invalid_error(vm, f"{text[:64]!r} is no IP address") from None
        if why := network and why_unusable(address, network):
            notes.append(f"it gets another address: {why}")
        else:
            found[f"ipv{address.version}"] = str(address)
    return found


def _definition(vm: Vm, name: str, theirs: Mapping[str, Any] | None) -> CreateNetwork:
    """Nothing that names the partner's hosts or LAN is copied."""
    if theirs is None or theirs.get("bridge"):
        raise VmNotFoundError(
            f"cannot connect {vm.name}",
            why=f"network {name} does not exist",
            remedy=f"create it: novacron network create {name} --bridge BRIDGE, or --subnet SUBNET",
            missing="network",
        )
    kept = {key: theirs[key] for key in ("subnets", "gateways", "nat") if key in theirs}
    if theirs.get("encryption") == "on":
        kept["encryption"] = "on"
    try:
        return CreateNetwork(name=name, **kept)
    except ValueError:
        raise _invalid_error(vm, f"the definition of network {name} is invalid") from None


def _firewall(
    vm: Vm, firewall: Firewall, terms: Terms, renames: Mapping[str | None, str | None]
) -> Firewall:
    """All VMs of a host share one ruleset, which an invalid rule would keep from changing."""
    if len(firewall.rules) > MAX_RULES:
        raise _invalid_error(vm, f"it has more than {MAX_RULES} firewall rules")
    rules = []
    for rule in firewall.rules:
        first, last = rule.ports or (1, 1)
        try:
            cidr = rule.peer_cidr and str(ip_network(rule.peer_cidr))
        except ValueError:
            raise _invalid_error(vm, "a firewall rule has an invalid subnet") from None
        if not 1 <= first <= last <= 65535:
            raise _invalid_error(vm, "a firewall rule has an invalid port")
        peer = rule.peer_network
        peer = peer and (renames.get(peer) or terms.policy.network_map.get(peer, peer))
        rules.append(rule.model_copy(update={"peer_cidr": cidr, "peer_network": peer}))
    return firewall.model_copy(update={"rules": tuple(rules)})


def _pci_devices(vm: Vm, terms: Terms, notes: list[str]) -> tuple[str, ...]:
    if terms.former and terms.former.pci_devices:
        return terms.former.pci_devices
    is_kept = vm.pci_devices and _allows(terms, "pci", "its PCI devices", notes)
    return vm.pci_devices if is_kept else ()


def _cpu_model(vm: Vm, terms: Terms, notes: list[str]) -> str:
    former = terms.former.cpu_model if terms.former else None
    if former and _shows_host_cpu(vm, former):
        return former
    if not _shows_host_cpu(vm, vm.cpu_model) or _allows(terms, "host-cpu", "the host's CPU", notes):
        return vm.cpu_model
    return former or CPU_MODEL


def _cpu_shares(vm: Vm, terms: Terms, notes: list[str]) -> int:
    """A VM that returns gets back the higher shares that it had here, which a partner may have cut."""
    shares = min(vm.cpu_shares, terms.max_cpu_shares or DEFAULT_CPU_SHARES)
    if (former := terms.former) and former.cpu_shares > DEFAULT_CPU_SHARES:
        limit = terms.max_cpu_shares or usual_max_cpu_shares(project_of(former.name))
        shares = max(shares, min(former.cpu_shares, limit))
    if shares < vm.cpu_shares:
        notes.append(
            f"it has {shares} CPU shares instead of {vm.cpu_shares}: its project allows a partner "
            "no more (`--max-cpu-shares`)"
        )
    return shares


def _shows_host_cpu(vm: Vm, model: str) -> bool:
    needs = needs_of(vm.model_copy(update={"cpu_model": model}))
    return any(need.access == "host-cpu" for need in needs)


def _allows(terms: Terms, access: str, title: str, notes: list[str]) -> bool:
    if access not in terms.allows:
        notes.append(f"it goes without {title}: its project does not allow a partner `{access}`")
    return access in terms.allows


def _not_granted_error(
    vm: Vm, terms: Terms, kind: str, name: str, granted: tuple[str, ...]
) -> ProjectRuleError:
    wider = ",".join((*granted, name))
    other = "; or choose a granted one with --map-network" if kind == "network" and granted else ""
    return ProjectRuleError(
        f"cannot accept {vm.name}",
        why=f"the {kind} {name} is not granted to site {terms.site}",
        remedy=f"at the receiving site, run: novacron site edit {terms.site} --{kind}s {wider}{other}",
    )


def _invalid_error(vm: Vm, why: str) -> VmInvalidError:
    return VmInvalidError(
        f"cannot accept {vm.name}", why=why, remedy="use an earlier round with --at"
    )
