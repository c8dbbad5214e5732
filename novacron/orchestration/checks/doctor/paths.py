"""Checks the paths to the other nodes: that each works, its MTU, and that the two are separate."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import trio

from novacron.dwcp.amst.links.connector import source_address
from novacron.network import Network
from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, skipped, warning
from novacron.orchestration.checks.doctor.runner import Check
from novacron.orchestration.nodes.addresses import views
from novacron.orchestration.nodes.addresses.etcd import etcd_networks
from novacron.orchestration.nodes.addresses.faults import find_faults, listed, remedy_for
from novacron.orchestration.nodes.addresses.nics import find_egress, shared_nic
from novacron.orchestration.nodes.addresses.probe import PathName, PathProbe
from novacron.vm.errors import VmError
from novacron.vm.networks.kernel.interfaces import Interfaces

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.frame.cluster_records import ClusterRecords


def path_checks(probe: PathProbe, data_network: str, cluster: ClusterRecords) -> dict[str, Check]:
    """Return the checks by name; none on a standalone node."""
    network = probe.network
    if not network.has_members:
        return {}
    checks: dict[str, Check] = {"path first": partial(check_path, probe, "first")}
    if network.paths.own_second:
        checks["path second"] = partial(check_path, probe, "second")
        checks["path nics"] = partial(check_nics_are_separate, network)
        checks["etcd-networks"] = partial(check_etcd_networks, cluster)
    if data_network:
        checks["data-network"] = partial(check_data_network, network, data_network)
    return checks


async def check_path(probe: PathProbe, name: PathName) -> Finding:
    """Check that full-size packets pass between this node and each peer on the path *name*."""
    results = await probe.probe(name)
    if faults := find_faults(probe.network.members.own.name, results):
        # On one network, a node that only dials out may be intended; its sessions work.
        excused = "" if probe.network.paths.own_second else "unreachable"
        report = failed if any(one.is_fatal and one.kind != excused for one in faults) else warning
        summary = listed([one.text for one in faults])
        return report(f"path.{faults[0].kind}", summary, remedy_for(faults))
    if not results:
        return warning(
            "path.no_peer",
            "no other node has a second address",
            "give each node one",
            "novacron node address NODE --second IP",
        )
    sizes = {
        one.peer: min(one.inbound.arrived_bytes, one.outbound.arrived_bytes)
        for one in results
        if one.inbound and one.outbound and one.inbound.sent_bytes and one.outbound.sent_bytes
    }
    # The checks "peers" and "node" say what is wrong with these.
    others = listed([one.peer.name for one in results if one.peer not in sizes], ", ")
    unchecked = f"not checked, because unreachable, degraded or of an earlier release: {others}"
    if not sizes:
        return skipped("path.unchecked", unchecked)
    nodes = next(iter(sizes)).name if len(sizes) == 1 else f"{len(sizes)} nodes"
    summary = f"packets of {min(sizes.values())} bytes pass to and from {nodes}"
    return ok(f"{summary}; {unchecked}" if others else summary)


async def check_nics_are_separate(network: Network) -> Finding:
    """Check by the routes, not the addresses: two NICs in one subnet both send through one."""
    pairs: set[tuple[str, str]] = set()
    for member in network.members.all():
        first, *others = network.paths.to(member.node_id)
        for second in others:
            one = await find_egress(first.remote_host, await source_address(first.remote_host))
            other = await find_egress(second.remote_host, second.local_host)
            if one.nic and other.nic:
                pairs.add((one.nic, other.nic))
    if not pairs:
        return skipped("path.no_routes", "no other node has two IP addresses with routes to them")
    try:
        interfaces = (await trio.to_thread.run_sync(Interfaces, abandon_on_cancel=True)).by_name
    except VmError as exc:
        return skipped("path.no_interfaces", f"cannot list the interfaces with `ip`: {exc.why}")
    if shared := sorted({shared_nic(*pair, interfaces) for pair in pairs} - {""}):
        return warning(
            "path.same_nic",
            f"both addresses send through {', '.join(shared)}, so its failure takes both paths",
            "put the second address on another NIC, in a subnet of its own",
        )
    firsts, seconds = (", ".join(sorted(set(names))) for names in zip(*pairs, strict=True))
    return ok(f"the first address sends through {firsts}, and the second through {seconds}")


async def check_etcd_networks(cluster: ClusterRecords) -> Finding:
    return judge_etcd_networks(await etcd_networks(cluster))


def judge_etcd_networks(rows: list[responses.EtcdNetworks]) -> Finding:
    if not rows:
        return skipped("etcd.no_members", "the nodes run no etcd with more than one member")
    if names := [row["name"] for row in rows if row["state"] == "first"]:
        return warning(
            "etcd.no_second_address",
            f"etcd cannot use both networks until these nodes have a second address: {', '.join(names)}",
            "give each of them one",
            "novacron node address NODE --second IP",
        )
    if causes := [f"{row['name']}: {row['why']}" for row in rows if row["state"] != "both"]:
        return warning(
            "etcd.one_network",
            f"etcd does not use both networks on {listed(causes)}",
            "disconnect no network yet; wait a minute if an address is new, or else repair what is named",
            "novacron node address",
        )
    return ok(f"etcd uses both networks on {', '.join(row['name'] for row in rows)}")


async def check_data_network(network: Network, subnet: str) -> Finding:
    if problem := (await views.data_network(network, subnet))["warning"]:
        return warning(
            "data_network.outside",
            problem,
            "give each of them a second address in that network",
            "novacron node address NODE --second IP",
        )
    return ok(f"every node has an address in {subnet}")
