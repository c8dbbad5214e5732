"""Knows since when each host has been unfit for a VM, in a way that every decision must have heard of."""

from __future__ import annotations

import math
import re
from collections import defaultdict

from tests.simulation import facts
from tests.simulation.bridges import BRIDGES

CARRIER_SECONDS, POOL_SECONDS = 6.0, 26.0
"""A node checks every 5 seconds, and a pool counts as lost after 20, by docs/reference/cut-off-hosts.md."""
REPORT_SECONDS = 8.0
"""For the other nodes to learn of it, and for a decision to become a task."""
_LOST_POOL = re.compile(r"this host has lost pool (\S+):")


class Fitness:
    """:meth:`observe` must be called twice a second."""

    def __init__(self, world, workload):
        self._world, self._workload = world, workload
        self._spans = defaultdict(list)
        """By host and pool, bridge or cordon: from when until when its node has known of that."""
        self._lacks_link_since = {}
        self._shown_pools = set()
        self._troubled_at = dict.fromkeys(world.hosts, -math.inf)
        world.trace.listeners.append(self._on_event)

    def _on_event(self, event):
        """A node tries only the pools that are in use, so what counts is that it has said so."""
        if event.kind == "log" and (found := _LOST_POOL.match(event.text)):
            self._shown_pools.add((self._world.host(event.process.split()[0]), found[1]))

    def observe(self):
        world, now, before = self._world, self._world.now, self._lacks_link_since
        in_touch = [host for host in world.hosts if facts.is_in_touch(host)]
        self._lacks_link_since = {
            host: before.get(host, now) for host in in_touch if not host.has_uplink
        }
        self._shown_pools = {
            (host, pool)
            for host, pool in self._shown_pools
            if host in in_touch and not facts.has(host, pool)
        }
        known = {*self._shown_pools, *((host, "cordon") for host in self._workload.drained)}
        for host, since in self._lacks_link_since.items():
            known |= {(host, bridge) for bridge in BRIDGES if now >= since + CARRIER_SECONDS}
        for key in known:
            spans = self._spans[key]
            since = spans.pop()[0] if spans and now - spans[-1][1] < 0.75 else now
            spans.append((since, now))
        for host in world.hosts:
            has_all = all(facts.has(host, need) for need in facts.shared_needs(world))
            if host not in in_touch or not has_all or host in self._workload.cordoned:
                self._troubled_at[host] = now

    def why_unfit(self, host, vm, at):
        """Return what a decision that was made *at* that time must have known against *host*."""
        for need in (*vm.needs, "cordon"):
            for since, until in self._spans.get((host, need), ()):
                if since + REPORT_SECONDS <= at <= until + 0.5:
                    state = "been drained" if need == "cordon" else f"known that it lacks {need}"
                    return f"had {state} for {at - since:.0f} s"
        return ""

    def is_sound(self, host, at):
        """Return whether nothing at all has spoken against *host* for a while."""
        return self._troubled_at[host] < at - POOL_SECONDS - REPORT_SECONDS
