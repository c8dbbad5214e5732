"""Bootstraps the cluster state: once automatically, and again only on an operator's reset.

A node that has belonged to a state keeps the voter list in ``pki/`` and never bootstraps another.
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
    """Adopt the peers' cluster state or, if they know none, bootstrap it from this node's file.

    A founder without a voter list is either new or restored from a single-node backup; only its
    peers can tell. If none of them can, its state is still superseded when it meets the real one.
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
    """Bootstrap the cluster state in an external etcd, unless this node has used it before."""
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
                    logger.warning("cannot use the etcd at dwcp.ass.endpoints: %s", exc)
                failure = str(exc)
        await trio.sleep(RETRY_SECONDS)


async def start_over(service: Service, *, others_stay_off: bool) -> None:
    """Replace a lost cluster state with this node's replica of the records, without VM owners.

    Raises:
      VoterRefusedError: the state is not lost, or *others_stay_off* was not given.
      StateError: the new state cannot be written.
    """
    reports = await service.keepers.survey([row["node_id"] for row in service.network.nodes()])
    answers = await _answers(service)
    waiting = (await service.store.list(AWAITS_START_OVER)).entries if answers else ()
    if answers and not waiting:
        raise _refused("the cluster state is not lost", "see `novacron cluster status`")
    if not answers and not service.outside:
        _check_no_copy(service, reports | {service.node_id: service.about()})
        _check_others_follow(service, reports)
    if not others_stay_off:
        raise _refused(
            "VMs would run twice if an unreachable node is still running with the old state",
            "make sure that the unreachable nodes are off, then add --others-stay-off",
        )
    logger.warning("starting over with a new cluster state")
    if answers:
        # This state was bootstrapped by a node that did not know of the lost one.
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
        # A learner that restarted without a voter does not respond and cannot be recovered.
        if (node in keepers.nodes and about.member) or (node in keepers.copies and about.revision):
            name = service.name_of(node)
            raise _refused(
                f"{name} still has the cluster state",
                f"run `novacron cluster recover --others-stay-off` on {name}",
            )
        if keepers.engine == "embedded" and node in keepers.nodes:
            raise _refused(f"{service.name_of(node)} still has the cluster state", "try again")


def _check_others_follow(service: Service, reports: dict[str, About]) -> None:
    """Refuse a reset on a non-voter while a voter or learner is up, which would ignore it."""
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
    # An interruption must not leave an empty file, which the next boot would use as the state.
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
                    raise _refused("the external etcd still has the cluster state", "try again")
        except VoterRefusedError:
            raise
        except (StateError, trio.TooSlowError) as exc:
            failure = exc
            continue
        await fill(engine.member, entries)
        await found_state(engine.member)
        return
    raise _refused(
        f"the external etcd is unreachable ({failure or 'timeout'})", "start etcd, then try again"
    )


def _unique() -> bytes:
    """Return a random marker by which a restore detects that the state was reset."""
    return secrets.token_hex(8).encode()


def _refused(why: str, remedy: str) -> VoterRefusedError:
    return VoterRefusedError("cannot start over with a new cluster state", why=why, remedy=remedy)
