"""The probes: functions that each read one fact about the host, mostly from /proc and /sys."""

from __future__ import annotations

from novacron.environment.fact import Probe
from novacron.environment.probes import cgroup, hardware, network, storage, system

PROBES = (
    Probe("cpu", hardware.cpu),
    Probe("numa", hardware.numa),
    Probe("memory", hardware.memory),
    Probe("disk", storage.disk),
    Probe("cgroup", cgroup.ask),
    Probe("interfaces", network.interfaces),
    Probe("rdma", network.rdma),
    Probe("tcp_congestion", network.congestion),
    Probe("kernel", system.kernel),
    Probe("virtualisation", system.virtualisation),
    Probe("container", system.container),
    Probe("clock", system.clock),
    Probe("addresses", network.addresses, patient=True),
    Probe("partitions", storage.partitions, patient=True),
)
"""In display order. ``docs/reference/environment.md`` describes each."""
