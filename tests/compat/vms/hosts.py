"""A network namespace for each stored node, since only one node of a host can have guest networks.

Call within :mod:`tests.compat.enclosure`, whose own namespace becomes the switch between them.
"""

from __future__ import annotations

from bench.lab.netns import Namespace, run
from tests.compat.stored_nodes import StoredNode

SWITCH_ADDRESS = "192.0.2.1"
HOST_BRIDGE = "br0"


def host_address(node: StoredNode) -> str:
    return f"192.0.2.{11 + 'abc'.index(node.name[-1])}"


def connect_hosts(*nodes: StoredNode) -> None:
    """The namespaces have no route beyond their own subnet, and end with the enclosure."""
    # The namespaces' names and dnsmasq's files would be shared with other test runs.
    run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run"])
    lines = ["link add switch up type bridge", f"address add {SWITCH_ADDRESS}/24 dev switch"]
    for node in nodes:
        lines += [
            f"netns add {node.name}",
            f"link add {node.name} master switch up type veth peer name eth0 netns {node.name}",
        ]
    run(["ip", "-batch", "-"], text="\n".join(lines))
    for node in nodes:
        node.namespace = Namespace(node.name)
        node.namespace.configure(
            "link set lo up",
            # A bridge without an address of its own takes that of a guest's tap.
            f"link add {HOST_BRIDGE} address 02:00:00:00:00:0{node.name[-1]} up type bridge",
            f"link set eth0 master {HOST_BRIDGE} up",
            f"address add {host_address(node)}/24 dev {HOST_BRIDGE}",
        )
