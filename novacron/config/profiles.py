"""The defaults that each network mode changes: only keys that depend on the nodes' distance."""

from __future__ import annotations

from typing import Any

PROFILES: dict[str, dict[str, Any]] = {
    # Sub-millisecond round trips and almost no loss: ping often and time out early, so a dead peer
    # is detected within ten seconds rather than a minute.
    "datacenter": {
        "network.ping_interval": 1.0,
        "network.idle_timeout": 10.0,
        "network.connect_timeout": 2.0,
        "network.handshake_timeout": 5.0,
        "dwcp.amst.link_timeout": 10.0,
    },
    # A SYN lost twice costs 1 s + 2 s + 4 s, and TLS adds two slow round trips, so short timeouts
    # would make sessions flap. Pings are rare, but within the 30 s timeout of common NATs. 1 Gbit/s
    # at 300 ms is 36 MiB in flight, and as much again while a lost chunk is resent, hence the
    # doubled window. Transfers must survive an hour's outage at night.
    "internet": {
        "network.ping_interval": 15.0,
        "network.idle_timeout": 120.0,
        "network.connect_timeout": 30.0,
        "network.handshake_timeout": 30.0,
        "dwcp.amst.link_timeout": 120.0,
        "dwcp.amst.window_bytes": 128 * 1024**2,
        "dwcp.amst.retry_for": 86400.0,
    },
    # Both near and far peers: timeouts suit the far ones, pings the near ones.
    "hybrid": {
        "network.ping_interval": 5.0,
        "network.idle_timeout": 90.0,
        "network.connect_timeout": 20.0,
        "network.handshake_timeout": 20.0,
        "dwcp.amst.link_timeout": 60.0,
        "dwcp.amst.window_bytes": 128 * 1024**2,
    },
}
