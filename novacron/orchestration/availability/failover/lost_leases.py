"""Decides whether ``vm recover`` may take a fail-over VM from the lease of its node.

docs/internals/shutdown.md explains what stays safe if an operator wrongly says that a host is off.
"""

from __future__ import annotations

from typing import Final

import trio

from novacron.cluster.fence.core import LEASE_SECONDS
from novacron.cluster.fence.heartbeat import FENCED, HEARTBEAT_PREFIX, FailureDetector
from novacron.cluster.fence.owners import UNOWNED
from novacron.cluster.state.store import Expect, StateStore
from novacron.record import Record
from novacron.vm.errors import VmConflictError

SILENCE_TIMEOUT_SECONDS: Final = 2 * LEASE_SECONDS
"""Enough to see a short lease expire, and less than the timeout of a forwarded request."""
POLL_SECONDS: Final = 0.5


class LeaseVerdict(Record):
    has_frozen: bool = False
    """Whether the VM is treated as frozen by its launcher, so that its locks prove nothing."""
    silence: Expect | None = None
    """If an operator overrules a long lease: the condition that its node has stayed silent."""


async def wait_for_silence(store: StateStore, detector: FailureDetector, node: str) -> None:
    """Wait until *node* counts as silent or has sent a heartbeat. Raises StateError."""
    with trio.move_on_after(SILENCE_TIMEOUT_SECONDS):
        first = latest = await store.get(HEARTBEAT_PREFIX + node)
        while latest is not None and (latest == first or latest.value == FENCED):
            if node in detector.failed_nodes() or detector.silent_heartbeat(node):
                return
            await trio.sleep(POLL_SECONDS)
            latest = await store.get(HEARTBEAT_PREFIX + node)


def judge_lease(
    detector: FailureDetector, name: str, owner: str, *, off_node: str, confirmed: bool
) -> LeaseVerdict:
    """Judge the lease of the node *owner* on the VM *name*. Raises VmConflictError while it holds.

    *off_node* is the id of the node whose host an operator has said to be off, if any. The loss of
    the VM's node is *confirmed* by that, or by its removal.
    """
    if owner == UNOWNED or owner in detector.failed_nodes():
        return LeaseVerdict(has_frozen=True)
    if owner in detector.unconfirmed_nodes() | detector.awaited_nodes():
        return LeaseVerdict(has_frozen=confirmed)
    if off_node and owner != off_node:
        raise VmConflictError(
            f"cannot recover {name} now",
            why="another node has taken the VM over, and holds its lease",
            remedy="find that node with `novacron cluster status`; if the VM waits for a watchdog there, repeat this command with that node in --on",
        )
    if not off_node:
        raise VmConflictError(
            f"cannot recover {name} now",
            why="the VM has fail-over enabled, and a node still holds its lease",
            remedy="if its node is up, use `novacron vm migrate`; if its host is off, add --node-is-off; otherwise wait until the time that `novacron cluster status` shows",
        )
    if (silence := detector.silent_heartbeat(owner)) is None:
        raise VmConflictError(
            f"cannot recover {name} now",
            why="its node has not been silent for 12 seconds, so its host may be running",
            remedy="if the node is up, use `novacron vm migrate`; otherwise switch its host off, and try again",
        )
    return LeaseVerdict(silence=silence)
