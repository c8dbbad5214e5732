"""Goes on with what this node has of the state, where the other voters never come back.

It is a person's decision: a majority that runs elsewhere, cut off from here, would go on as well, and there
would be two states. So nothing here is done by itself.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.engine import next_epoch
from novacron.cluster.state.errors import StateError, VoterRefusedError
from novacron.cluster.state.etcd.engine import EtcdEngine, raise_epoch, read_copy
from novacron.cluster.state.messages import Keepers
from novacron.cluster.state.mode import PROBE
from novacron.cluster.state.succession import recovered

if TYPE_CHECKING:
    from novacron.cluster.state.service import Service

logger = logging.getLogger("novacron.state")

REACHED_WITHIN: Final = 3.0


async def recover(service: Service, *, others_stay_off: bool) -> None:
    """Have this node be the only one that keeps the state; others come to it as to a first one.

    Raises:
      VoterRefusedError: that would put the state at risk, or is not needed.
      VoterError: etcd does not start.
    """
    keepers = service.keepers.current
    if keepers is None or keepers.engine != "etcd" or service.voter.seating is None:
        raise VoterRefusedError(
            "this node cannot go on alone",
            why="it has no copy of the shared state",
            remedy="do this on a node that `novacron cluster status` lists as voter or copy; if none has the state any more, add --start-over",
        )
    others = [node for node in (*keepers.nodes, *keepers.copies) if node != service.node_id]
    await _check_others(service, [node for node in others if node in keepers.nodes])
    if not others_stay_off:
        names = ", ".join(service.name_of(node) for node in others)
        raise VoterRefusedError(
            "this node does not go on alone yet",
            why=f"if {names} run on somewhere, cut off from here, there would be two states",
            remedy="make sure that they are off, and say so: --others-stay-off",
        )
    logger.warning("this node goes on alone with what it has of the shared state")
    if service.node_id in keepers.nodes:
        # As the new leader it would publish a list that does not replace the old state.
        async with service.growth_paused():
            await _force(service, keepers)
    else:
        await _take_copy(service, keepers)


async def _check_others(service: Service, voters: list[str]) -> None:
    for node, about in (await service.keepers.survey(voters)).items():
        if about.state != "down":
            raise VoterRefusedError(
                "this node does not go on alone",
                why=f"the voter on {service.name_of(node)} runs",
                remedy="have more voters back; where they are lost, stop that node first: it gets "
                "a new copy when it is started again",
            )


async def _force(service: Service, keepers: Keepers) -> None:
    """etcd takes all it had stored for confirmed, and itself for the only member."""
    voter = service.voter
    await service.restart_voter(alone=True)
    _, stored = await EtcdEngine(voter.member).get(PROBE, eventual=True)
    epoch = next_epoch(max(keepers.epoch, keepers.origin, stored.epoch))
    await raise_epoch(voter.member, epoch)
    await service.keepers.adopt(recovered(epoch, "etcd", service.node_id))
    await service.restart_voter(alone=False)


async def _take_copy(service: Service, keepers: Keepers) -> None:
    """A member that never voted cannot lead: what it has goes into a new state in this node's file."""
    try:
        with trio.fail_after(REACHED_WITHIN):
            await service.voter.member.standing()
    except (StateError, trio.TooSlowError):
        raise VoterRefusedError(
            "this node cannot go on alone",
            why="its etcd was restarted without a voter, and does not give its copy out",
            remedy="add --start-over, which keeps the records that this node has",
        ) from None
    entries = await read_copy(service.voter.member)
    embedded = EmbeddedState(service.state_file, service.directory)
    await embedded.open()
    epoch = next_epoch(max(keepers.epoch, keepers.origin))
    await embedded.begin_anew(epoch, entries)
    await service.adopt_file(embedded, recovered(epoch, "embedded", service.node_id))
