"""Maintains the local etcd: reclaims database space and picks up CA changes."""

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
"""Long enough for a member to restart and catch up."""


async def look_after(voter: Voter, standing: Standing) -> None:
    """Reclaim the local etcd's space and rotate its log, if needed. Raises StateError."""
    voter.note_begun()
    if not standing.learner:
        await make_room(voter.member, standing)
    await trio.to_thread.run_sync(voter.trim_log)


async def restart_if_outdated(voter: Voter, turn: int) -> None:
    """Restart etcd if its CA bundle or proxy changed, staggered by the voter's *position*.

    Does not query etcd, which cannot respond while it distrusts the new CA.
    """
    if await trio.to_thread.run_sync(voter.outdated) > turn * TURN:
        logger.info(
            "restarting the local etcd: the CA bundle changed, or the relay is no longer needed"
        )
        voter.restart()


async def make_room(member: Member, standing: Standing) -> None:
    """Compact and defragment etcd after a NOSPACE alarm, so that it accepts writes again."""
    for alarm in await member.alarms():
        if alarm.kind == "NOSPACE" and alarm.member == standing.id:
            logger.warning("etcd is out of space; compacting and defragmenting")
            # Watchers of older revisions will list again.
            with contextlib.suppress(StateCompactedError):
                await member.compact(standing.revision)
            await member.defragment()
            await member.disarm(alarm)
