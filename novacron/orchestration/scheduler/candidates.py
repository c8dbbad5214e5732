"""Converts hosts and VMs to :mod:`novacron.placement` inputs, and its decisions to JSON."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, cast

import trio

from novacron.orchestration.frame.cluster_records import assumed_networks
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.host.guest_capacity import needed_bytes
from novacron.orchestration.host.guest_networks import networks_of
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.nodes.vm_list import RUNNING_STATES
from novacron.orchestration.scheduler.baseline import (
    flags_lacking,
    guaranteed_features,
    possible_features,
)
from novacron.parsing.project_names import SEPARATOR
from novacron.placement.default_cpu import BOOTS_WITHOUT, describe_flags, optional_flags
from novacron.placement.hosts import (
    CPUS,
    HOST,
    MEMORY,
    NETWORK,
    PCI,
    QUORUM,
    Demands,
    Host,
    Need,
    bridge,
    disk,
    network,
    pci_amounts,
)
from novacron.placement.load import Load
from novacron.placement.processors import features
from novacron.placement.rules import faults_breaking, has_detour
from novacron.vm.cloud_init.user_data import windows_header_of
from novacron.vm.devices.registry import required_packages
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.qemu.address_space import required_host_bits
from novacron.vm.settings import version_of_settings
from novacron.vm.spec import Hardware, Vm
from novacron.vm.storage.images.names import is_catalog_name
from novacron.vm.versions import (
    GUEST_VIEW_SPEC_VERSION,
    PROJECTS_SPEC_VERSION,
    WINDOWS_SPEC_VERSION,
    required_version,
)

if TYPE_CHECKING:
    from novacron import responses
    from novacron.placement.core import Fleet, PlacementDecision

NICS_SPEC_VERSION: Final = 3
"""That of the first release that accepts ``nics`` in a request."""
_NICS_OF_EARLIER_RELEASES: Final = 4  # up to 290191266
CATALOG_SPEC_VERSION: Final = 4
DEVICE_MODELS_SPEC_VERSION: Final = 4
DETOUR: Final = "one of two networks is down, so a migration would share the heartbeats' link"


async def build_fleet(hosts: Iterable[Host], full: float) -> Fleet:
    """Build a placement fleet in a thread, as the first call imports numpy (0.1 s)."""
    return await trio.to_thread.run_sync(partial(_fleet_sorted_by_name, list(hosts), full))


def _fleet_sorted_by_name(hosts: Sequence[Host], full: float) -> Fleet:
    """Return the hosts as input for VM placement, in the same order on every node."""
    from novacron.placement.core import Fleet

    # Sort by name, so that every node uses the same order.
    return Fleet(sorted(hosts, key=lambda host: (host.name.lower(), host.id)), full=full)


def host_of(status: HostStatus, vms: Iterable[responses.VmSummary], barred: str = "") -> Host:
    """Convert a host's status to a placement input. *barred* is why it accepts no VMs."""
    if status.cordoned:
        barred = "node is cordoned" + (f": {status.reason}" if status.reason else "")
    vms = list(vms)
    speed, load = status.network_bps or inf, status.load
    free = {
        # An older release does not report its vCPUs.
        CPUS: status.cpus_limit - status.cpus_committed if status.cpus_limit else inf,
        MEMORY: status.memory_limit_bytes - status.memory_committed_bytes,
        NETWORK: speed
        - sum(vm.get("network_bps", 0) for vm in vms if vm["state"] in RUNNING_STATES),
        **{PCI + name: count for name, count in status.pci_free.items()},
    }
    return Host(
        id=status.id,
        name=status.name,
        cpus=status.cpus or inf,
        memory_bytes=min(status.memory_bytes or inf, status.memory_limit_bytes),
        free=free | {disk(pool.name): pool.free_bytes for pool in status.pools},
        used_cpus=status.cpus_committed,
        used_memory=status.memory_committed_bytes,
        barred=barred,
        features=possible_features(status),
        labels=status.labels,
        data=frozenset(
            {image.sha256 for image in status.images}
            | {f"pool:{pool.name}" for pool in status.pools if pool.shared}
            | {f"host:{status.id}"}
        ),
        vms={vm["name"]: frozenset(vm.get("away_from", ())) for vm in vms},
        links={id: seconds for id, seconds in status.sees.items() if seconds is not None},
        link_bps=speed,
        packages=frozenset(status.packages),
        spec_version=status.spec_version,
        networks=frozenset(status.networks),
        load=Load(load.cpus, load.deviation, load.seconds) if load else None,
        usable_cpus=load.usable_cpus if load else 0.0,
        pressure=load.pressure if load else None,
        has_qemu=status.has_qemu,
        bridges=None if status.bridges is None else frozenset(status.bridges),
        # An emulated CPU is as wide as the guest needs.
        address_bits=status.address_bits if status.accelerator == "kvm" else 0,
        faults=status.faults,
        detours=frozenset(status.detours),
        reserve_bytes=status.start_limit_bytes - status.memory_limit_bytes,
        per_vm_bytes=status.memory_reserved_per_vm_bytes,
        memory_use=load.memory if load else None,
    )


def host_of_neighbour(
    one: Neighbour,
    *,
    needs_forwarding: bool = True,
    vms: Iterable[responses.VmSummary] | None = None,
) -> Host:
    """Convert a peer's state to a placement input, counting only *vms* if given.

    *needs_forwarding* bars older releases, which accept migrations but no forwarded calls.
    """
    status = one.host or HostStatus(one.node.id, one.node.name, "")
    barred = ""
    if one.state == "silent":
        status, barred = status._replace(load=None), "node is unreachable"
    if one.state == "older" and needs_forwarding:
        barred = f"release {status.version} cannot create VMs for other nodes"
    return host_of(status, one.vms if vms is None else vms, barred)


def broken_by(faults: Mapping[str, Iterable[str]]) -> set[str]:
    """Return all that a host's *faults* break."""
    return {one for broken in faults.values() for one in broken}


def demands_of(vm: Vm) -> Demands:
    """Return what a host must have to boot *vm*."""
    return _demands(
        vm,
        optional=optional_flags(vm),
        spec_version=required_version(vm),
        pools={vm.pool, *(one.pool for one in vm.disks)},
        bridges=frozenset(nic.bridge for nic in vm.nics if nic.kind == "bridge" and nic.bridge),
        networks=networks_of(vm),
        boot_memory_bytes=vm.boot_memory_bytes,
    )


def flags_in_use(vm: Hardware, own: HostStatus) -> frozenset[str]:
    """Return the flags of the default CPU that *vm* has on its host, and needs to migrate live."""
    return optional_flags(vm) - flags_lacking(own, vm)


def why_cpu_cannot_migrate(running: Hardware, source: HostStatus, host: HostStatus) -> str:
    """Return why the CPU of a guest on *source* rules out *host*, as far as their reports tell."""
    if host.id == source.id or not (host.has_qemu and host.is_probed and source.is_probed):
        return ""
    if host.accelerator != source.accelerator:
        return "only one of the hosts has KVM"
    if host.accelerator != "kvm":
        return ""
    if source.cpu_vendor and host.cpu_vendor and source.cpu_vendor != host.cpu_vendor:
        return "the CPUs are of different vendors"
    if running.cpu_model.partition(",")[0] in ("host", "max"):
        seen = guaranteed_features(source)
    else:
        seen = (features(running.cpu_model) | optional_flags(running)) & possible_features(source)
    lacking = seen - possible_features(host)
    return f"the destination lacks {describe_flags(lacking)}" if lacking else ""


def demands_of_new(request: CreateVm) -> Demands:
    """Return what :func:`demands_of` would for the VM that *request* creates."""
    has_models = any(nic.model for nic in request.nics) or not request.model_fields_set.isdisjoint(
        ("disk_bus", "nic_model", "extra_isos")
    )
    named = frozenset(one.network.lower() for one in request.nics)
    return _demands(
        request,
        spec_version=max(
            version_of_settings(dict(request)),
            DEVICE_MODELS_SPEC_VERSION if has_models else 0,
            NICS_SPEC_VERSION if request.nics else 0,
            GUEST_VIEW_SPEC_VERSION if len(request.nics) > _NICS_OF_EARLIER_RELEASES else 0,
            WINDOWS_SPEC_VERSION if request.password or windows_header_of(request.user_data) else 0,
            PROJECTS_SPEC_VERSION if SEPARATOR in request.name else 0,
            CATALOG_SPEC_VERSION if is_catalog_name(request.image) else 0,
        ),
        pools=[request.pool],
        bridges=frozenset([request.bridge] if request.bridge else ()),
        networks=named - {USER_NETWORK, *assumed_networks()},
        boot_memory_bytes=request.memory_bytes,
    )


def _demands(
    vm: Vm | CreateVm,
    *,
    spec_version: int,
    pools: Iterable[str],
    bridges: frozenset[str],
    networks: frozenset[str],
    boot_memory_bytes: int,
    optional: frozenset[str] = frozenset(),
) -> Demands:
    working = {HOST, *map(disk, pools), *map(bridge, bridges), *map(network, networks)}
    return Demands(
        features=features(vm.cpu_model or "") - optional,
        labels=frozenset(vm.where.items()),
        spec_version=spec_version,
        networks=networks,
        packages=required_packages(vm),
        bridges=bridges,
        address_bits=required_host_bits(boot_memory_bytes, vm.max_memory_bytes or 0),
        working=frozenset(working | {QUORUM} if vm.on_node_loss == "restart" else working),
    )


def _demands_of_listed(vm: responses.VmSummary) -> Demands:
    """Return what little a list entry tells, which is all that release 290191266 says of a VM."""
    networks = frozenset(vm.get("networks", ()))
    return Demands(
        labels=frozenset(vm.get("where", {}).items()),
        # Any release runs an exempt VM.
        spec_version=version_of_settings({**vm, "balancing": None}),
        networks=networks,
        working=frozenset({HOST, *map(network, networks)}),
    )


def need_of(
    vm: Vm,
    own: HostStatus,
    *,
    runs: bool,
    with_caches: bool = True,
    running: Hardware | None = None,
) -> Need:
    """Return the placement needs of a local VM; a stopped one needs no vCPUs or memory.

    It tolerates the faults that it has here, and all while it is stopped. *running* is the hardware
    of its guest, which has fewer CPU flags if it has booted on a lesser host.
    """
    shared = {pool.name for pool in own.pools if pool.shared}
    data: Counter[str] = Counter()
    for one in vm.disks:
        data[f"pool:{one.pool}" if one.pool in shared else f"host:{own.id}"] += one.size_bytes
    demands = demands_of(vm)
    if runs and vm.cpu_flags:
        demands = demands._replace(features=demands.features | flags_in_use(running or vm, own))
    need = Need(
        vm.name,
        {
            CPUS: vm.cpus * runs,
            MEMORY: needed_bytes(vm, with_caches=with_caches) * runs,
            NETWORK: vm.network_bps * runs,
            **pci_amounts(vm.pci_devices, runs=runs),
        },
        demands,
        cpu_flags=optional_flags(running or vm),
        near=frozenset(vm.near),
        away=frozenset(vm.away_from),
        data=data,
        load=Load(*load) if runs and (load := own.vm_loads.get(vm.id)) else None,
        resident_bytes=own.vm_resident_bytes.get(vm.id) if runs else None,
    )
    return need.tolerating(broken_by(own.faults) if runs else None)


def need_of_arriving(vm: Vm) -> Need:
    """Return the needs of a VM that is on no node yet, and will run. Its pool must only exist."""
    amounts = {CPUS: vm.cpus, MEMORY: needed_bytes(vm), NETWORK: vm.network_bps, disk(vm.pool): 0}
    return Need(vm.name, amounts, demands_of(vm), cpu_flags=optional_flags(vm))


def need_to_recover(vm: Vm, own: HostStatus, *, runs: bool) -> Need:
    """Return the needs of a VM that has lost its node.

    Its table caches, a host's reserve, a lesser CPU or a fault reported of every host must not keep
    it down.
    """
    need = need_of(vm, own, runs=runs, with_caches=False)._replace(uses_reserve=True)
    required = need.demands.features - need.cpu_flags
    return need._replace(demands=need.demands._replace(features=required)).tolerating()


def demands_to_recover(vm: Vm) -> Demands:
    """Return what a host must have to take a VM over. A replica's node is the only one that can."""
    demands = demands_of(vm)._replace(working=frozenset())
    if vm.replicate_seconds:
        return demands._replace(features=frozenset(), labels=frozenset())
    return demands


def need_of_listed(vm: responses.VmSummary, demands: Demands | None = None) -> Need:
    """Return the needs of a running VM from its list entry, and its *demands* if they are known."""
    return Need(
        vm["name"],
        {
            CPUS: vm["cpus"],
            MEMORY: vm["memory_bytes"],
            NETWORK: vm.get("network_bps", 0),
            **pci_amounts(vm.get("pci_devices", ())),
        },
        demands or _demands_of_listed(vm),
        near=frozenset(vm.get("near", ())),
        away=frozenset(vm.get("away_from", ())),
    )


def decision_to_json(
    need: Need, decision: PlacementDecision, names: Mapping[str, str], source: Host | None = None
) -> responses.Placement:
    """Return the decision for a VM, which may be on *source*. *names* maps node ids to names."""

    def drawbacks(host: Host) -> list[str]:
        path = [DETOUR] if source and has_detour(source, host) else []
        lacking = need.cpu_flags - host.features
        cpu = [f"{BOOTS_WITHOUT} {describe_flags(lacking)}"] if lacking else []
        return faults_breaking(host.faults, need.tolerated) + cpu + path

    best = decision.best_host
    return {
        "vm": need.name,
        "node": best.name if best else None,
        # Only drains and the benchmarks rank hosts by other terms.
        "decided_by": cast("responses.Criterion", decision.decided_by) if best else None,
        "candidates": [
            {
                "node": candidate.host.name,
                "node_id": candidate.host.id,
                "share": round(candidate.share, 4),
                "costs": candidate.costs,
                "cpu_load": None if candidate.load is None else round(candidate.load, 4),
                "drawbacks": drawbacks(candidate.host),
                "memory_used": candidate.memory_used and round(candidate.memory_used, 4),
            }
            for candidate in decision.candidates
        ],
        "excluded": [
            {"node": names.get(id, id), "node_id": id, "why": why}
            for id, why in decision.excluded.items()
        ],
    }
