"""What guests and their clients notice of migrations and of a dead gateway."""

from __future__ import annotations

import bisect
import contextlib
import time
from collections import Counter
from statistics import median
from typing import Any

from bench.harness import BenchError, percentiles, print_progress
from bench.network.cluster import OUTSIDE_ADDRESS, Cluster, Host, wait_until
from bench.network.connections import GUEST_PORTS, PEER_PORTS, Connections
from bench.network.guests import ECHO_PORT, Guest, import_boot_images
from bench.network.probe import INTERVAL_SECONDS, deliveries, gap_figures, probing, wait_for_replies

NETWORK = "backend"


def create_guests(cluster: Cluster) -> tuple[Guest, Guest]:
    """Create a private network with ``web`` and ``db``, whose firewalls deny by default."""
    first, second, third = cluster.hosts
    import_boot_images(cluster)
    network = {"name": NETWORK, "subnets": ["10.20.0.0/24"], "outside_addresses": [OUTSIDE_ADDRESS]}
    first.request("networks", network)
    publish = [
        {"protocol": protocol, "host_address": "0.0.0.0", "host_port": port, "guest_port": port}
        for protocol, port in (("udp", ECHO_PORT), *(("tcp", port) for port in GUEST_PORTS))
    ]
    web = Guest.create(second, "web", nics=[{"network": NETWORK}], publish=publish)
    db = Guest.create(third, "db", nics=[{"network": NETWORK}])
    for guest, peer in (web, db), (db, web):
        rule = {"traffic": "tcp:{}-{}".format(*PEER_PORTS), "peer": peer.name}
        if first.request(f"vms/{guest.name}/firewall/rules", rule)["inbound"] != "deny":
            raise BenchError("the firewall does not deny by default")
        guest.wait_for_address()
    web.spawn("udp-echo")
    return web, db


def migrate_probed(cluster: Cluster, web: Guest, to: Host) -> dict[str, float]:
    """Migrate *web*, and return the client's gap and the downtime in milliseconds."""
    with (
        deliveries(to.namespace, ECHO_PORT) as delivered,
        probing(cluster.outside, OUTSIDE_ADDRESS, ECHO_PORT) as replies,
    ):
        wait_for_replies(replies)
        began = time.time()
        result = web.migrate(to)
        events = [line.split() for line in cluster.vm_events.read_text().splitlines()]
        stopped, resumed = (
            max(float(at) for name, at in events if name == wanted) for wanted in ("STOP", "RESUME")
        )
        if not began < stopped < resumed:
            raise BenchError("QEMU reported no STOP and RESUME for the migration")
        figures = gap_figures(replies, stopped, resumed)
    return figures | {
        "reroute_ms": (min(at for at in delivered if at > resumed) - resumed) * 1000,
        "reported_downtime_ms": result["downtime_seconds"] * 1000,
    }


def summarize(samples: list[dict[str, float]]) -> dict[str, Any]:
    figures = {key: [sample[key] for sample in samples] for key in samples[0]}
    return {key: percentiles(one, 1) | {"max": round(max(one), 1)} for key, one in figures.items()}


def measure_migrations(cluster: Cluster, web: Guest, db: Guest, count: int) -> dict[str, Any]:
    """Migrate *web* round the hosts, and check all its connections after each migration."""
    samples, lost = [], Counter[str]()
    with contextlib.closing(Connections()) as connections:
        connections.connect(web, db, cluster.outside, OUTSIDE_ADDRESS)
        opened = len(connections.open)
        for number in range(count):
            following = cluster.hosts[(cluster.hosts.index(web.host) + 1) % len(cluster.hosts)]
            samples.append(migrate_probed(cluster, web, following))
            lost.update(connections.check())
            print_progress(f"\rmigration {number + 1} of {count}")
    print_progress("\n")
    return {
        "migrations": count,
        "connections_lost": lost.total(),
        "gap_over_downtime_ms": round(median(one["gap_over_downtime_ms"] for one in samples), 1),
        "migration": {
            "connections": opened,
            "lost": sorted(lost),
            "probe_interval_ms": INTERVAL_SECONDS * 1000,
            **summarize(samples),
        },
    }


def _kill_gateway(cluster: Cluster, web: Guest, db: Guest, *, stop_first: bool) -> float:
    """Cut the power of the gateway's host, and return the seconds until *web* answers again."""
    dead = cluster.gateway(NETWORK)
    for guest in web, db:
        if guest.host is dead:
            guest.migrate(cluster.without(dead)[0])
    with probing(cluster.outside, OUTSIDE_ADDRESS, ECHO_PORT, 0.02) as replies:
        wait_until(lambda: replies, "replies to the probe", 0.05)
        if stop_first:
            dead.stop()
        began = time.time()
        dead.power_off()
        off = time.time()
        wait_until(lambda: replies[-1] > off, "a new gateway")
    dead.power_on()
    cluster.wait_for_voters()
    return replies[bisect.bisect(replies, off)] - began


def measure_failovers(cluster: Cluster, web: Guest, db: Guest, count: int) -> dict[str, Any]:
    seconds = [
        round(_kill_gateway(cluster, web, db, stop_first=n % 2 == 1), 2) for n in range(count)
    ]
    return {"gateway_failover_s": max(seconds), "gateway_failovers_s": seconds}
