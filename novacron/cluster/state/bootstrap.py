"""Bootstraps the cluster state, once; only an operator starts over (``reset.py``).

A node that has belonged to a state keeps the voter list in ``pki/`` and never bootstraps another.
"""

from __future__ import annotations

import logging
from typing import Final, Protocol

import trio

from novacron.cluster.state import succession
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.etcd.engine import EtcdEngine, init_state
from novacron.cluster.state.messages import VoterSet
from novacron.cluster.state.store import PROBE_KEY
from novacron.cluster.state.voter_list import VoterList
from novacron.data_directory import DataDirectory
from novacron.network import Network

logger = logging.getLogger("novacron.state")

RETRY_SECONDS: Final = 1.0
START_OVER_COMMAND: Final = "novacron cluster recover --start-over"


class Candidate(Protocol):
    """A node that may bootstrap the state."""

    node_id: str
    network: Network
    voter_list: VoterList
    embedded: EmbeddedState | None
    file_epoch: int
    in_cluster: trio.Event

    @property
    def is_founder(self) -> bool:
        """Whether this node founded the cluster."""


async def find_cluster_state(service: Candidate) -> None:
    """Adopt the peers' cluster state or, if they know none, bootstrap it from this node's file.

    A founder without a voter list is either new or restored from a single-node backup; only its
    peers can tell. If none of them can, its state is still superseded when it meets the real one.
    """
    voter_list = service.voter_list
    while voter_list.current is None:
        may_bootstrap = service.embedded is not None and service.is_founder
        if may_bootstrap and await voter_list.sync_with_peers() and voter_list.current is None:
            await voter_list.adopt(succession.initial_list(service.file_epoch, service.node_id))
        if voter_list.current is None:
            with trio.move_on_after(RETRY_SECONDS):
                await service.network.wait_sessions_changed()
    service.in_cluster.set()


async def find_external_state(
    engines: list[EtcdEngine],
    directory: DataDirectory,
    clusters: tuple[str, ...],
    may_bootstrap: bool,
) -> None:
    """Bootstrap the cluster state in an external etcd, unless this node has used it before."""
    path = directory.voter_list
    cluster, last = await trio.to_thread.run_sync(succession.load, path)
    if last is not None and last.engine == "external" and cluster in clusters:
        return
    failure = ""
    while True:
        for engine in engines:
            try:
                if may_bootstrap:
                    await init_state(engine.member)
                _, revision = await engine.get(PROBE_KEY, eventual=False)
                used = VoterSet(revision.epoch, 0, "external", ())
                await trio.to_thread.run_sync(succession.save, path, clusters[0], used)
                return
            except (StateError, OSError) as exc:
                if str(exc) != failure:
                    logger.warning("cannot use the etcd at dwcp.ass.endpoints: %s", exc)
                failure = str(exc)
        await trio.sleep(RETRY_SECONDS)
