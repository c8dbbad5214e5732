"""A node that stops cleanly extends its lease while it still has sessions."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from novacron.boot.stop import drain
from novacron.cluster.fence.core import SHUTDOWN_LEASE_SECONDS
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX
from novacron.orchestration.fence.component import Fencing
from novacron.orchestration.fence.engine import Failover
from novacron.orchestration.host.hooks import Hooks
from tests.cluster.state.nodes import state_nodes
from tests.network.conftest import until
from tests.orchestration.fence.simulation import World


@pytest.mark.slow
async def test_the_farewell_of_a_node_that_is_no_voter_arrives(tmp_path):
    async with state_nodes(tmp_path, 2, voters=1) as (voter, node):
        await node.service.in_cluster.wait()
        assert not node.service.is_voter(node.id)
        [host] = World(0, nodes=1, machines=1).nodes
        engine = Failover(node.service.store, node.id, host, lambda: "", host.now)
        network = node.trust.network
        fencing = Fencing(SimpleNamespace(features={}, hooks=Hooks()), None, None)
        fencing.loaded = engine
        units = {
            one.name: SimpleNamespace(name=one.name, phase=one.phase, serving=True, component=one)
            for one in (network, fencing)
        }
        async with trio.open_nursery() as nursery:
            nursery.start_soon(engine.run)
            await until(lambda: not engine.why_unprotected("vm-0"))
            voter.service.server.drain()  # or the session ends only with the open watch
            await drain(SimpleNamespace(units=units))
            nursery.cancel_scope.cancel()
        assert not network.sessions()
        beat = await voter.service.store.get(HEARTBEAT_PREFIX + node.id)
        assert beat.value.endswith(f" {SHUTDOWN_LEASE_SECONDS:g}".encode())
