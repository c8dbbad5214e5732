"""Where a cluster's state begins: once by itself, and again only when an operator says that it is lost.

A node that has belonged to a state keeps the voter list in ``pki/``, and never founds another one.
"""

from __future__ import annotations

import logging
import secrets
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state import succession
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.engine import next_epoch
from novacron.cluster.state.errors import StateError, VoterRefusedError
from novacron.cluster.state.etcd.engine import found_state
from novacron.cluster.state.messages import About, Keepers
from novacron.cluster.state.mode import PROBE
from novacron.cluster.state.store import AWAITS_START_OVER, MOST_CHANGES, STARTED_OVER, Delete, Put
from novacron.cluster.state.voters.handover import fill

if TYPE_CHECKING:
    from novacron.cluster.state.service import Service

logger = logging.getLogger("novacron.state")

RETRY_SECONDS: Final = 1.0
PROBE_SECONDS: Final = 5.0
START_OVER: Final = "novacron cluster recover --start-over"


async def find_cluster_state(service: Service) -> None:
    """Adopt the state that the peers know, or declare this node's file to be it if they know none.

    A founder without a voter list is new, or restored from a backup of its time as a single node. Only its
    peers can tell. If none of them knows better, its state still gives way when it meets the real one.
    """
    keepers = service.keepers
    while keepers.current is None:
        may_found = service.embedded is not None and service.is_founder
        if may_found and await keepers.ask_all() and keepers.current is None:
            await keepers.adopt(succession.founded(service.file_epoch, service.node_id))
        if keepers.current is None:
            with trio.move_on_after(RETRY_SECONDS):
                await service.network.wait_sessions_changed()
    service.in_cluster.set()


async def find_external_state(service: Service, clusters: tuple[str, ...], may_found: bool) -> None:
    """Found the state in an external etcd, unless this node has used one there before."""
    path = service.directory.voter_list
    cluster, last = await trio.to_thread.run_sync(succession.load, path)
    if last is not None and last.engine == "external" and cluster in clusters:
        return
    failure = ""
    while True:
        for engine in service.outside:
            try:
                if may_found:
                    await found_state(engine.member)
                _, revision = await engine.get(PROBE, eventual=False)
                used = Keepers(revision.epoch, 0, "external", ())
                await trio.to_thread.run_sync(succession.save, path, clusters[0], used)
                return
            except (StateError, OSError) as exc:
                if str(exc) != failure:
                    logger.warning("the etcd of dwcp.ass.endpoints cannot be used: %s", exc)
                failure = str(exc)
        await trio.sleep(RETRY_SECONDS)


async def start_over(service: Service, *, others_stay_off: bool) -> None:
    """Begin a new state, with the records of this node's local copy and without owners of VMs.

    Raises:
      VoterRefusedError: the state is not lost, or the operator's promise is missing.
      StateError: the new state cannot be written.
    """
    reports = await service.keepers.survey([row["node_id"] for row in service.network.nodes()])
    answers = await _answers(service)
    waiting = (await service.store.list(AWAITS_START_OVER)).entries if answers else ()
    if answers and not waiting:
        raise _refused("the shared state is not lost", "see `novacron cluster status`")
    if not answers and not service.outside:
        _check_no_copy(service, reports | {service.node_id: service.about()})
        _check_others_follow(service, reports)
    if not others_stay_off:
        raise _refused(
            "if a node with the old state still runs, cut off from here, VMs would run twice",
            "make sure that the unreachable nodes are off, then add --others-stay-off",
        )
    logger.warning("the cluster starts over with a new shared state")
    if answers:
        # The state was founded by a node that knew nothing of the lost one.
        done = [Delete(entry.key) for entry in waiting[: MOST_CHANGES - 1]]
        await service.store.commit((), [Put(STARTED_OVER, _unique()), *done])
    elif service.outside:
        await _begin_external(service)
    else:
        await _begin_in_file(service, reports)


async def _answers(service: Service) -> bool:
    if not service.in_cluster.is_set() and service.network.sessions():
        return False
    try:
        await service.store.get(PROBE, within=PROBE_SECONDS)
    except StateError:
        return False
    return True


def _check_no_copy(service: Service, reports: dict[str, About]) -> None:
    keepers = service.keepers.current
    if keepers is None:
        return
    for node, about in reports.items():
        if about.failure and not about.revision:
            continue
        # A copy that was restarted without a voter answers nobody, and cannot be recovered.
        if (node in keepers.nodes and about.member) or (node in keepers.copies and about.revision):
            name = service.name_of(node)
            raise _refused(
                f"{name} still has the shared state",
                f"run `novacron cluster recover --others-stay-off` on {name}",
            )
        if keepers.engine == "embedded" and node in keepers.nodes:
            raise _refused(f"{service.name_of(node)} still has the shared state", "try again")


def _check_others_follow(service: Service, reports: dict[str, About]) -> None:
    """Voters ignore the list of an ordinary node, which would be left with a state of its own."""
    keepers = service.keepers.current
    holders = () if keepers is None else (*keepers.nodes, *keepers.copies)
    if service.node_id in holders:
        return
    for node in holders:
        if node in reports:
            raise _refused(
                "the other nodes accept a new state only from a voter",
                f"run this command on {service.name_of(node)}",
            )


async def _begin_in_file(service: Service, reports: dict[str, About]) -> None:
    lists = (service.keepers.current, *(about.keepers for about in reports.values()))
    epoch = next_epoch(max((max(one.epoch, one.origin) for one in lists if one), default=0))
    entries = [*service.collections.records().items(), (STARTED_OVER, _unique())]
    embedded = service.embedded
    # An interrupted command must not leave an empty file, which the next boot would take for the state.
    with trio.CancelScope(shield=True):
        if embedded is None:
            embedded = EmbeddedState(service.state_file, service.directory)
            await service.set_etcd_aside()
            await embedded.open()
        await embedded.begin_anew(epoch, entries)
        await service.adopt_file(embedded, succession.recovered(epoch, "embedded", service.node_id))


async def _begin_external(service: Service) -> None:
    entries = [*service.collections.records().items(), (STARTED_OVER, _unique())]
    failure = None
    for engine in service.outside:
        try:
            with trio.fail_after(PROBE_SECONDS):
                if await engine.has_state():
                    raise _refused("the external etcd still has the shared state", "try again")
        except VoterRefusedError:
            raise
        except (StateError, trio.TooSlowError) as exc:
            failure = exc
            continue
        await fill(engine.member, entries)
        await found_state(engine.member)
        return
    raise _refused(
        f"the external etcd does not answer ({failure or 'timeout'})", "start it, then try again"
    )


def _unique() -> bytes:
    """By which a restore sees that the state is no longer the one that was backed up."""
    return secrets.token_hex(8).encode()


def _refused(why: str, remedy: str) -> VoterRefusedError:
    return VoterRefusedError("the cluster does not start over", why=why, remedy=remedy)
