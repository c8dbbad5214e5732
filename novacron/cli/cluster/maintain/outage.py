"""Asks the cluster whether the maintained host is down, and where its VMs are now."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from typing import TYPE_CHECKING

from novacron.cli.client import TIMEOUT_SECONDS
from novacron.cli.client_errors import NodeBusyError, NodeNotRunningError, NodeUnreachableError
from novacron.cli.cluster.maintain.checks import ClusterChecks, Host
from novacron.cli.cluster.maintain.errors import describe_error
from novacron.errors import ApiError
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

MAX_NAMES = 10


class Outage(Record):
    what: str
    why: str
    is_certain: bool = True
    """False while the connected node has a session with the host, which may only be slow."""
    hides_cluster: bool = False
    """Whether it is the connected node that does not respond, so that nothing can be checked."""
    failed_over: Collection[str] = ()
    """Names of the VMs that other nodes have taken over."""

    @property
    def summary(self) -> str:
        return f"{self.what}: {self.why}"


class VmPlaces(Record):
    lines: tuple[str, ...]
    awaits_failover: bool = False


def find_outage(cluster: ClusterChecks, host: Host, connected: Host) -> Outage | None:
    """Return the outage of *host* or of the *connected* node, if there is one.

    Raises ApiError if that node responds, but not with the list of nodes.
    """
    try:
        listed: responses.ClusterNodes = cluster.get("cluster/nodes", TIMEOUT_SECONDS)
    except NodeBusyError:
        raise  # The node itself has sent that.
    except (NodeUnreachableError, NodeNotRunningError) as error:
        return Outage(
            f"{connected.name} is down or unreachable, and the command is connected to it",
            describe_error(error),
            hides_cluster=True,
        )
    node = next((one for one in listed["nodes"] if one["node_id"] == host.id), None)
    if node is None or node["status"] != "unknown":
        return None
    failed_over = tuple(node.get("taken_vms", ()))
    if not node["seen_by"]:
        return Outage(f"{host.name} is down", "no other node sees it", failed_over=failed_over)
    return Outage(
        f"{host.name} does not respond",
        f"it is still seen by {', '.join(node['seen_by'])}",
        is_certain=listed["nodes"][0]["name"] not in node["seen_by"],
        failed_over=failed_over,
    )


def locate_vms(
    cluster: ClusterChecks,
    host: Host,
    connected: Host,
    ids: Collection[str],
    failed_over: Collection[str],
) -> VmPlaces:
    """Describe the VMs that are on *host*, have *failed_over* from it, or have one of the *ids*."""
    try:
        vms = cluster.vms()
    except ApiError as error:
        return VmPlaces((f"cannot check the VMs of {host.name}: {describe_error(error)}",))
    names: dict[str, list[str]] = defaultdict(list)
    awaits_failover = False
    for vm in sorted(vms, key=lambda vm: vm["name"]):
        node = vm.get("node") or connected.name  # A node does not name itself in its own entries.
        if not (vm["id"] in ids or node == host.name or vm["name"] in failed_over):
            continue
        is_protected = vm.get("on_node_loss") == "restart"
        if is_protected and vm.get("wanted") == "running":
            awaits_failover |= vm["state"] in ("unknown", "stopped")
        if vm["state"] == "unknown":
            fate = "not failed over yet" if is_protected else "without fail-over"
            place = f"last seen on {node}, {fate}"
        elif vm["name"] in failed_over:
            place = f"failed over, {vm['state']} on {node}"
        else:
            place = f"{vm['state']} on {node}"
        names[place].append(vm["name"])
    lines = tuple(f"{_list_vms(found)}: {place}" for place, found in names.items())
    return VmPlaces(lines or (f"no VM is listed on {host.name}",), awaits_failover)


def _list_vms(names: list[str]) -> str:
    more = f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else ""
    return f"{'VM' if len(names) == 1 else 'VMs'} {', '.join(names[:MAX_NAMES])}{more}"
