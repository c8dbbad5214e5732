"""Starts over with a new cluster state after an operator has declared the old one lost."""

from __future__ import annotations

import logging
import secrets
from contextlib import AsyncExitStack
from typing import Final

import trio

from novacron.cluster.state import succession
from novacron.cluster.state.engine import next_epoch
from novacron.cluster.state.errors import StateError, VoterRefusedError
from novacron.cluster.state.etcd.engine import init_state
from novacron.cluster.state.messages import VoterReport
from novacron.cluster.state.service import ClusterStateService
from novacron.cluster.state.store import (
    AWAITS_START_OVER_PREFIX,
    MAX_CHANGES,
    PROBE_KEY,
    STARTED_OVER_KEY,
    Delete,
    Put,
)
from novacron.cluster.state.voters.handover import write_entries

logger = logging.getLogger("novacron.state")

PROBE_SECONDS: Final = 5.0


async def start_over(service: ClusterStateService, *, others_stay_off: bool) -> None:
    """Replace a lost cluster state with this node's replica of the records, without VM owners.

    Raises VoterRefusedError if it is not lost or *others_stay_off* is false, or another StateError.
    """
    reports = await service.voter_list.collect_reports(
        [row["node_id"] for row in service.network.nodes()]
    )
    available = await _is_state_available(service)
    waiting = (await service.store.list(AWAITS_START_OVER_PREFIX)).entries if available else ()
    if available and not waiting:
        raise _reset_refused_error("the cluster state is not lost", "see `novacron cluster status`")
    if not available and not service.external:
        _refuse_reset_if_state_survives(
            service, reports | {service.node_id: service.status_report()}
        )
        _check_peers_accept_reset(service, reports)
    if not others_stay_off:
        raise _reset_refused_error(
            "VMs would run twice if an unreachable node is still running with the old state",
            "make sure that the unreachable nodes are off, then add --others-stay-off",
        )
    logger.warning("starting over with a new cluster state")
    if available:
        # This state was bootstrapped by a node that did not know of the lost one.
        done = [Delete(entry.key) for entry in waiting[: MAX_CHANGES - 1]]
        await service.store.commit((), [Put(STARTED_OVER_KEY, _new_reset_marker()), *done])
    elif service.external:
        await _reset_external_state(service)
    else:
        await _reset_embedded_state(service, reports)


async def _is_state_available(service: ClusterStateService) -> bool:
    if not service.in_cluster.is_set() and service.network.sessions():
        return False
    try:
        await service.store.get(PROBE_KEY, within=PROBE_SECONDS)
    except StateError:
        return False
    return True


def _refuse_reset_if_state_survives(
    service: ClusterStateService, reports: dict[str, VoterReport]
) -> None:
    """Refuse to start a new cluster state while a node still has the old one."""
    voters = service.voter_list.current
    if voters is None:
        return
    for node, report in reports.items():
        if report.failure and not report.revision:
            continue
        # A learner that restarted without a voter does not respond and cannot be recovered.
        if (node in voters.nodes and report.member) or (node in voters.copies and report.revision):
            name = service.display_name(node)
            raise _reset_refused_error(
                f"{name} still has the cluster state",
                f"run `novacron cluster recover --others-stay-off` on {name}",
            )
        if voters.engine == "embedded" and node in voters.nodes:
            raise _reset_refused_error(
                f"{service.display_name(node)} still has the cluster state", "try again"
            )


def _check_peers_accept_reset(
    service: ClusterStateService, reports: dict[str, VoterReport]
) -> None:
    """Refuse a reset on a non-voter while a voter or learner is up, which would ignore it."""
    voters = service.voter_list.current
    holders = () if voters is None else (*voters.nodes, *voters.copies)
    if service.node_id in holders:
        return
    for node in holders:
        if node in reports:
            raise _reset_refused_error(
                "the other nodes accept a new state only from a voter",
                f"run this command on {service.display_name(node)}",
            )


async def _reset_embedded_state(
    service: ClusterStateService, reports: dict[str, VoterReport]
) -> None:
    lists = (service.voter_list.current, *(report.keepers for report in reports.values()))
    epoch = next_epoch(max((max(one.epoch, one.origin) for one in lists if one), default=0))
    entries = [*service.collections.records().items(), (STARTED_OVER_KEY, _new_reset_marker())]
    embedded = service.embedded
    # An interruption must not leave an empty file, which the next boot would use as the state.
    with trio.CancelScope(shield=True):
        async with AsyncExitStack() as opened:
            if embedded is None:
                await service.quarantine_etcd()
                embedded = await opened.enter_async_context(service.opened_state_file())
            await embedded.reset(epoch, entries)
            await service.adopt_file(
                embedded, succession.recovered_list(epoch, "embedded", service.node_id)
            )


async def _reset_external_state(service: ClusterStateService) -> None:
    """Rebuild a lost cluster state in the external etcd from this node's replica."""
    entries = [*service.collections.records().items(), (STARTED_OVER_KEY, _new_reset_marker())]
    failure = None
    for engine in service.external:
        try:
            with trio.fail_after(PROBE_SECONDS):
                if await engine.has_cluster_state():
                    raise _reset_refused_error(
                        "the external etcd still has the cluster state", "try again"
                    )
        except VoterRefusedError:
            raise
        except (StateError, trio.TooSlowError) as exc:
            failure = exc
            continue
        await write_entries(engine.member, entries)
        await init_state(engine.member)
        return
    raise _reset_refused_error(
        f"the external etcd is unreachable ({failure or 'timeout'})", "start etcd, then try again"
    )


def _new_reset_marker() -> bytes:
    """Return a random marker by which a restore detects that the state was reset."""
    return secrets.token_hex(8).encode()


def _reset_refused_error(why: str, remedy: str) -> VoterRefusedError:
    return VoterRefusedError("cannot start over with a new cluster state", why=why, remedy=remedy)
