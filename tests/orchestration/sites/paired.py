"""Two sites of whole nodes on loopback, in the test's process.

    async with paired_sites(tmp_path, main=1, dr=2) as (main, dr):
        await main[0].call("GET", "sites/dr")
        peers = main[0].sites.peers("dr")

The nodes of ``main`` dial only the first node of ``dr``, and nothing dials ``main``. The first
node of each site keeps its cluster state.
"""

from __future__ import annotations

from contextlib import ExitStack, asynccontextmanager
from unittest.mock import patch

import trio

from bench.processes import free_port
from novacron.network import Network
from novacron.orchestration.sites.copies import directory, former_senders, inquiries, placement
from novacron.orchestration.sites.migration import reception
from novacron.orchestration.sites.pairing import channel, connections, routes
from novacron.orchestration.sites.pairing.component import SitePairing
from novacron.orchestration.sites.protection import administration, confirmations
from novacron.orchestration.sites.recovery import hearing, steps
from novacron.pacing.retry import RetryPolicy
from novacron.security import Security
from tests.api import vm_layer
from tests.api.nodes import Node, _dial_members_only
from tests.cluster.state.sealing.site import Member
from tests.vm.launching import end_processes
from tests.waiting import DEADLINE, until

GENEROUS = {"storage_bytes": 1 << 40, "may_start": True, "min_history_seconds": 0}
SETTINGS = {
    "dwcp.ass.voters": 1,
    "system.log_file": False,
    "api.rate_limit": 1e6,
    "api.request_timeout": DEADLINE,
}
PATIENT = {
    channel: ("_NOTICE_SECONDS",),
    connections: ("_START_SECONDS",),
    directory: ("HOLDER_SECONDS",),
    former_senders: ("ANSWER_SECONDS",),
    inquiries: ("HOLDER_SECONDS",),
    confirmations: ("ANSWER_SECONDS",),
    placement: ("QUERY_SECONDS",),
    administration: ("CALL_SECONDS",),
    reception: ("FIT_SECONDS",),
    routes: ("ASK_SECONDS", "WAIT_SECONDS"),
}
"""How long a node waits for one that is up. All nodes share one thread, on a busy machine."""


class SiteNode(Member):
    """``start`` and ``stop`` restart it on the same ports; ``real`` has its components."""

    def __init__(self, nursery, root, name, settings=()):
        super().__init__(nursery, root, name)
        self.settings |= {**SETTINGS, "sites.port": free_port(), **dict(settings)}
        self.address = f"127.0.0.1:{self.settings['sites.port']}"

    async def start(self):
        await super().start()
        _dial_members_only(self.real[Network])
        self.security = self.real[Security]
        self.pairing = await self.real[SitePairing].use()
        self.sites = self.pairing.sites

    async def refused(self, method, path, **body):
        """Return the text of the problem with which a call must fail."""
        async with Node(self.real).client() as client:
            response = await client.request(method, path, json=body or None)
        assert not response.is_success, response.text
        return response.text

    def reaches(self, site):
        names = [one.name for one in self.sites.pairings()]
        return site in names and self.sites.peers(site).status().is_reachable


@asynccontextmanager
async def site_nodes(root, *names, settings=()):
    """Nodes that have not been started. They poll quickly, and are stopped at the end."""
    with (
        vm_layer.host_untouched(),
        ExitStack() as patches,
        patch.multiple(hearing, FIRST_ANSWER_SECONDS=600.0, ANSWER_SECONDS=60.0),
        patch.object(hearing.Hearing.ask, "__defaults__", (60.0,)),
        patch.object(steps.NodeSteps.call, "__defaults__", (60.0,)),
        patch.multiple(channel, REPORT_SECONDS=0.5, REDIAL=RetryPolicy(delay=0.1, max_delay=1.0)),
        patch.multiple(routes, SURVEY_SECONDS=0.5),
        patch.multiple(connections, POLL_SECONDS=0.5),
    ):
        for module, limits in PATIENT.items():
            patches.enter_context(patch.multiple(module, **dict.fromkeys(limits, 60.0)))
        failure = None
        async with trio.open_nursery() as nursery:
            nodes = [SiteNode(nursery, root, name, settings) for name in names]
            for node in nodes:
                # Once it has stopped: until then it restarts a VM whose QEMU is killed.
                patches.callback(end_processes, node.directory)
            try:
                yield nodes
            except Exception as exc:
                failure = exc  # Raised below: the nursery would wrap it in a group.
            for node in nodes:
                if node.real is not None:
                    node._stop.set()
        if failure is not None:
            raise failure


async def pair(main, dr, grants=GENEROUS, **options):
    """Pair the sites of two running nodes; each grants the other *grants*."""
    invitation = await dr.call("POST", "sites", name="main", **grants, **options)
    token = invitation["token"]
    return await main.call("POST", "site-joins", name="dr", token=token, **grants, **options)


@asynccontextmanager
async def paired_sites(root, *, main=1, dr=1, grants=GENEROUS, settings=()):
    """Yield the nodes of both sites, named main-1, dr-1 and so on, once all reach each other."""
    names = [
        f"{site}-{n + 1}" for site, count in (("main", main), ("dr", dr)) for n in range(count)
    ]
    async with site_nodes(root, *names, settings=settings) as nodes:
        sides = {"dr": nodes[:main], "main": nodes[main:]}
        for first, *others in sides.values():
            await first.start()
            for node in others:
                await node.join(first)
        await pair(nodes[0], nodes[main], grants)
        for partner, side in sides.items():
            for node in side:
                await until(lambda n=node, name=partner: n.reaches(name), every=0.02)
        yield nodes[:main], nodes[main:]
