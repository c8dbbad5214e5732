"""Maintains the local etcd: reclaims database space, and picks up a new CA or a second address."""

from __future__ import annotations

import contextlib
import logging
from typing import Final

import trio

from novacron.cluster.state.errors import StateCompactedError
from novacron.cluster.state.etcd.member import Member, MemberStatus
from novacron.cluster.state.messages import VoterSet
from novacron.cluster.state.voters.addresses import VoterNode
from novacron.cluster.state.voters.networks.supervisor import RelaySupervisor
from novacron.cluster.state.voters.process import EtcdProcess
from novacron.security import Security

logger = logging.getLogger("novacron.state")

RESTART_STAGGER_SECONDS: Final = 6.0
"""Long enough for a member to restart and catch up."""


async def run_maintenance(voter: EtcdProcess, status: MemberStatus) -> None:
    """Reclaim the local etcd's space and rotate its log, if needed. Raises StateError."""
    voter.mark_started()
    if not status.learner:
        await reclaim_space(voter.member, status)
    await trio.to_thread.run_sync(voter.trim_log)


async def restart_if_outdated(voter: EtcdProcess, own: str, voter_set: VoterSet | None) -> None:
    """Restart etcd if its CA bundle or proxy changed, staggered by the position of *own*.

    Does not query etcd, which cannot respond while it distrusts the new CA.
    """
    nodes = voter_set.nodes if voter_set is not None else ()
    position = nodes.index(own) if own in nodes else len(nodes)
    if await trio.to_thread.run_sync(voter.outdated_seconds) > position * RESTART_STAGGER_SECONDS:
        logger.info(
            "restarting the local etcd: the CA bundle changed, or the relay is no longer needed"
        )
        voter.restart()


async def use_second_address(
    service: VoterNode, security: Security, *, task_status: trio.TaskStatus[None]
) -> None:
    """Carry etcd over both networks once the node has a second address. Start etcd after this."""
    members = service.network.members
    if not members.own.second_address:
        task_status.started()
        task_status = trio.TASK_STATUS_IGNORED
        while not members.own.second_address:
            await members.wait_changed(members.version)
    await RelaySupervisor(service, security).run(task_status=task_status)


async def reclaim_space(member: Member, status: MemberStatus) -> None:
    """Compact and defragment etcd after a NOSPACE alarm, so that it accepts writes again."""
    for alarm in await member.list_etcd_alarms():
        if alarm.kind == "NOSPACE" and alarm.member == status.id:
            logger.warning("etcd is out of space; compacting and defragmenting")
            # Watchers of older revisions will list again.
            with contextlib.suppress(StateCompactedError):
                await member.compact(status.revision)
            await member.defragment()
            await member.disarm_etcd_alarm(alarm)
