"""Nodes in network namespaces of their own, which guest networks need. Nothing leads out."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.lab.netns import Lab, Namespace
from tests.integration.joining_nodes import Machine
from tests.integration.node_process import NodeProcess
from tests.integrations.opentofu.cluster import Cluster, Node

BRIDGE = "br0"


class Host(Node):
    def __init__(self, node: Node, lab: Lab, router: Namespace) -> None:
        self.namespace = lab.namespace("host")
        cable = lab.veth(router, self.namespace)
        self.namespace.configure(
            f"route add default via {cable.address_a}",
            f"link add {BRIDGE} type bridge",
            f"link set {BRIDGE} up",
        )
        self.address = cable.address_b
        listens = dict.fromkeys(("api.listen_address", "network.listen_address"), self.address)
        super().__init__(node.data.parent, node.name, **node.settings, **listens)

    def start(self, *seeds: Machine) -> NodeProcess:
        with self.namespace.entered():
            return super().start(*seeds)


@contextmanager
def running_hosts(size: int = 3, **settings: str) -> Iterator[Cluster]:
    with Lab() as lab, routed_hosts(lab, lab.namespace("router"), size, **settings) as cluster:
        yield cluster


@contextmanager
def routed_hosts(lab: Lab, router: Namespace, size: int = 3, **settings: str) -> Iterator[Cluster]:
    """Keeps this thread in the router's namespace, where OpenTofu and the commands then run."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-tofu-")))
        root.chmod(0o755)  # QEMU runs as another user.
        router.sysctl({"net.ipv4.ip_forward": 1})
        stack.enter_context(router.entered())
        cluster = Cluster(root, size, **settings)
        cluster.nodes = [Host(node, lab, router) for node in cluster.nodes]
        cluster.first = cluster.nodes[0]
        stack.callback(cluster.power_off)
        cluster.form()
        yield cluster
