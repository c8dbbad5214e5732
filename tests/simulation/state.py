"""The product's state component and service on simulated voters, whose membership never changes."""

from __future__ import annotations

from types import SimpleNamespace

import trio

from novacron.cluster.collections.local_copy import REPLICA_FILE
from novacron.cluster.collections.service import Collections
from novacron.cluster.members import MemberSync
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.component import StateComponent
from novacron.cluster.state.gossip.store import GossipStore
from novacron.cluster.state.hybrid import HybridStore
from novacron.cluster.state.messages import READ, REPORT_METHOD, WATCH, WRITE, VoterReport, VoterSet
from novacron.cluster.state.mode import GossipMode
from novacron.cluster.state.server import StateServer
from novacron.cluster.state.service import ClusterStateService
from novacron.errors import NovaCronError
from tests.orchestration.sharing import OneKeySecrets
from tests.simulation.scheduler import current_process
from tests.simulation.voters import EPOCH

REPORT_TIMEOUT_SECONDS = 2.0


class _VoterList:
    def __init__(self, boot):
        self._network, self._world = boot.network, boot.host.world
        ids = tuple(sorted(host.id for host in self._world.voters.hosts))
        self.current = VoterSet(EPOCH, 1, "etcd", ids)

    async def fetch_report(self, node):
        if (session := self._network.session(node)) is None:
            return None
        try:
            await session.request(REPORT_METHOD, b"", within=REPORT_TIMEOUT_SECONDS)
        except NovaCronError:
            return None
        return self.report_of(self._world.host(node))

    async def handle_report(self, session, body):
        return b""

    def report_of(self, host):
        voters = self._world.voters
        engine = voters.engines.get(host)
        state = "down" if engine is None else "serves" if engine.is_in_touch else "runs"
        return VoterReport(self.current, "", "3.5.0", "", 0, state, voters.leader is host, "", "")


class SimulatedStateService(ClusterStateService):
    """Is composed like the real service, but without the etcd process and what administers it."""

    embedded = None

    def __init__(self, boot, directory):
        self._boot, self.directory = boot, directory
        node_id, network = self.node_id, self.network = boot.host.id, boot.network
        self.external, self._remote = [], {}
        self._engine = boot.host.world.voters.engines.get(boot.host)
        self.voter_list = _VoterList(boot)
        self.in_cluster = trio.Event()
        consensus = StateClient(node_id, self.engines, lambda: self.collections.reload())
        self._gossip = GossipStore(node_id, network)
        self.mode = GossipMode(consensus, self._gossip)
        self.store = HybridStore(consensus, self._gossip, self.mode)
        self.collections = Collections(
            self.store,
            directory.state / REPLICA_FILE,
            lambda: self.is_voter(node_id),
            network.is_large,
        )
        self.members = MemberSync(network, self.collections)
        self.server = StateServer(self._local_state_engine, self.is_voter)
        self.handlers = {
            REPORT_METHOD: self.voter_list.handle_report,
            READ: self.server.handle_read_request,
            WRITE: self.server.handle_write_request,
            WATCH: self.server.handle_watch_request,
            **self._gossip.exchange.handlers,
        }

    def _local_state_engine(self):
        return self._engine if self._boot.runs_voter else None

    async def open(self):
        await self.collections.open()

    async def run(self):
        self.in_cluster.set()
        async with trio.open_nursery() as nursery:
            for part in (self._gossip.exchange, self.mode, self.collections, self.members):
                nursery.start_soon(part.run)
            nursery.start_soon(self.server.run)
            if self._engine is not None:
                await trio.sleep(self._boot.host.world.random("etcd").uniform(0.1, 1.0))
                self._boot.set_runs_voter(True)

    async def close(self):
        self._boot.set_runs_voter(False)
        await self.server.aclose()

    @property
    def lacks_quorum(self):
        if self._engine is not None:
            return not self._engine.is_in_touch
        return not any(map(self.network.session, self.voter_list.current.nodes))

    @property
    def health_problem(self):
        return "cannot reach a quorum" if self._engine and not self._engine.is_in_touch else ""

    def status_report(self):
        return self.voter_list.report_of(self._boot.host)


class _Secrets(OneKeySecrets):
    async def run(self):
        """The one key is never rotated."""


class SimulatedState(StateComponent):
    def _create_state_service(self):
        return SimulatedStateService(current_process().boot, self._data)

    def _load_secrets(self, service):
        return _Secrets(), SimpleNamespace(run=trio.lowlevel.checkpoint)
