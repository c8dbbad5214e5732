"""Keeps this node's etcd well: room in its database, and up to date about whom it trusts."""

from __future__ import annotations

import contextlib
import logging
from typing import Final

import trio

from novacron.cluster.state.errors import StateCompactedError
from novacron.cluster.state.etcd.member import Member, Standing
from novacron.cluster.state.voters.process import Voter

logger = logging.getLogger("novacron.state")

TURN: Final = 6.0
"""Seconds in which a member is started anew and has caught up."""


async def look_after(voter: Voter, standing: Standing) -> None:
    """Raises StateError: etcd does not do what it is asked for."""
    voter.note_begun()
    if not standing.learner:
        await make_room(voter.member, standing)
    await trio.to_thread.run_sync(voter.trim_log)


async def restart_if_outdated(voter: Voter, turn: int) -> None:
    """Asks etcd nothing: one that does not trust the new CA has no quorum, and does not answer.

    Args:
      turn: Of this node among the voters, from 0 on: they are not started anew at the same time.
    """
    if await trio.to_thread.run_sync(voter.outdated) > turn * TURN:
        logger.info(
            "restarting this node's etcd: the CA bundle changed, or it needs no relay any more"
        )
        voter.restart()


async def make_room(member: Member, standing: Standing) -> None:
    """Where the quota was reached etcd takes no changes any more, until somebody does this."""
    for alarm in await member.alarms():
        if alarm.kind == "NOSPACE" and alarm.member == standing.id:
            logger.warning("the shared state has no room: what was replaced is removed")
            # Whoever watches from before it lists anew.
            with contextlib.suppress(StateCompactedError):
                await member.compact(standing.revision)
            await member.defragment()
            await member.disarm(alarm)
