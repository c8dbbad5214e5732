"""Recovers from a permanent loss of quorum, using this node's copy of the state.

This is never automatic: a partitioned majority would keep running too, causing a split brain.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.engine import next_epoch
from novacron.cluster.state.errors import StateError, VoterRefusedError
from novacron.cluster.state.etcd.engine import EtcdEngine, read_member_data, set_epoch
from novacron.cluster.state.messages import VoterSet
from novacron.cluster.state.store import PROBE_KEY
from novacron.cluster.state.succession import recovered_list

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService

logger = logging.getLogger("novacron.state")

STATUS_TIMEOUT_SECONDS: Final = 3.0


async def recover(service: ClusterStateService, *, others_stay_off: bool) -> None:
    """Make this node the only voter; the others then rejoin as they would a new cluster.

    Raises:
      VoterRefusedError: recovery is unsafe or unnecessary.
      VoterError: etcd does not start.
    """
    voter_set = service.voter_list.current
    if voter_set is None or voter_set.engine != "etcd" or service.voter.member_config is None:
        raise VoterRefusedError(
            "cannot recover the cluster on this node",
            why="it has no copy of the cluster state",
            remedy="run this on a node that `novacron cluster status` lists as voter or copy; if no node has the state, add --start-over",
        )
    others = [node for node in (*voter_set.nodes, *voter_set.copies) if node != service.node_id]
    await _refuse_if_voters_running(service, [node for node in others if node in voter_set.nodes])
    if not others_stay_off:
        names = ", ".join(service.display_name(node) for node in others)
        raise VoterRefusedError(
            "cluster recovery needs confirmation",
            why=f"if {names} are unreachable but still running, the cluster would split in two",
            remedy="make sure that they are off, then add --others-stay-off",
        )
    logger.warning("recovering the cluster from this node's copy of the state")
    if service.node_id in voter_set.nodes:
        # As the new leader it would publish a list that does not replace the old state.
        async with service.reconciler_paused():
            await _force_new_cluster(service, voter_set)
    else:
        await _recover_from_learner(service, voter_set)


async def _refuse_if_voters_running(service: ClusterStateService, voters: list[str]) -> None:
    for node, report in (await service.voter_list.collect_reports(voters)).items():
        if report.state != "down":
            raise VoterRefusedError(
                "refusing to recover the cluster",
                why=f"the voter on {service.display_name(node)} is still running",
                remedy="bring more voters back; if they are lost, stop that node first: it resyncs when it is started again",
            )


async def _force_new_cluster(service: ClusterStateService, voter_set: VoterSet) -> None:
    """Restart etcd as a one-member cluster from its own data, in a new epoch."""
    voter = service.voter
    await service.restart_voter(alone=True)
    _, stored = await EtcdEngine(voter.member).get(PROBE_KEY, eventual=True)
    epoch = next_epoch(max(voter_set.epoch, voter_set.origin, stored.epoch))
    await set_epoch(voter.member, epoch)
    await service.voter_list.adopt(recovered_list(epoch, "etcd", service.node_id))
    await service.restart_voter(alone=False)


async def _recover_from_learner(service: ClusterStateService, voter_set: VoterSet) -> None:
    """Copy a learner's data into a new local state file, since a learner cannot lead."""
    try:
        with trio.fail_after(STATUS_TIMEOUT_SECONDS):
            await service.voter.member.get_etcd_status()
    except (StateError, trio.TooSlowError):
        raise VoterRefusedError(
            "cannot recover the cluster on this node",
            why="its etcd learner restarted without a voter and cannot serve its data",
            remedy="add --start-over, which keeps the records that this node has",
        ) from None
    entries = await read_member_data(service.voter.member)
    epoch = next_epoch(max(voter_set.epoch, voter_set.origin))
    async with service.opened_state_file() as embedded:
        await embedded.reset(epoch, entries)
        await service.adopt_file(embedded, recovered_list(epoch, "embedded", service.node_id))
