"""Watches and maintains the local etcd: its leader, its space, whom it admits, and its restarts."""

from __future__ import annotations

import contextlib
import logging
from typing import Final

import trio

from novacron.cluster.collections.service import Collections
from novacron.cluster.members import CERTIFICATES
from novacron.cluster.state.errors import StateCompactedError, StateError
from novacron.cluster.state.etcd.engine import EtcdEngine
from novacron.cluster.state.etcd.member import Member, MemberStatus
from novacron.cluster.state.voters.addresses import VoterNode
from novacron.cluster.state.voters.eligibility import EligibilityProbe
from novacron.cluster.state.voters.networks.supervisor import RelaySupervisor
from novacron.cluster.state.voters.reconciler import VOTER_LIST_KEY
from novacron.observe import Gauge
from novacron.pacing import clock
from novacron.pacing.retry import seconds_to_tick
from novacron.security import Security

logger = logging.getLogger("novacron.state")

RESTART_STAGGER_SECONDS: Final = 6.0
"""Long enough for a member to restart and catch up."""
_VOTES: Final = Gauge(
    "novacron_state_votes",
    "1 if this node's etcd is serving the cluster state, 0 if it should be but is not.",
)
POLL_INTERVAL_SECONDS: Final = 3.0
STATUS_TIMEOUT_SECONDS: Final = 10.0
UNLISTED_GRACE_SECONDS: Final = 60.0
"""A member that is being added is briefly missing from the voter list."""


class EtcdMaintenance:
    """*local* reads from this node's etcd, whether or not that may serve the cluster."""

    def __init__(
        self, node: VoterNode, collections: Collections, local: EtcdEngine, probe: EligibilityProbe
    ) -> None:
        self._node = node
        self._voter, self._voter_list = node.voter, node.voter_list
        self._collections = collections
        self._local = local
        self._eligibility_probe = probe
        self.has_leader = False
        self.revision = 0
        self.migration_failure = ""
        """Why the etcd that should replace the state file has not started; cleared once it answers."""
        self._serials: dict[str, str] = {}
        self._pending_learner = ("", 0.0)
        self._crl_failure = ""
        self._unlisted_since: float | None = None

    async def run(self) -> None:
        """Poll and maintain the local etcd, and recheck whether this node can vote."""
        while True:
            if self._voter.running:
                await self._update_deny_list()
                try:
                    # An etcd started without a quorum accepts connections but does not respond.
                    with trio.fail_after(STATUS_TIMEOUT_SECONDS):
                        status = await self._voter.member.get_etcd_status()
                    self.has_leader, self.revision = status.leader != 0, status.revision
                    self.migration_failure = ""
                    self._voter.mark_started()
                    if not status.learner:
                        await reclaim_space(self._voter.member, status)
                    await trio.to_thread.run_sync(self._voter.trim_log)
                except (StateError, trio.TooSlowError) as exc:
                    self.has_leader, self.revision = False, 0
                    logger.debug("local etcd check failed: %s", exc)
                await self._restart_if_outdated()
            if self._voter.member_config is not None:
                _VOTES.set(float(self.has_leader))
            await self._remove_if_unlisted()
            pause = seconds_to_tick(trio.current_time(), POLL_INTERVAL_SECONDS)
            await trio.sleep(pause if self.has_leader or not self._voter.running else 0.2)
            self._node.eligibility = await trio.to_thread.run_sync(self._eligibility_probe.check)

    async def admit_learner(self, node_id: str) -> None:
        """Let a new learner connect to this node's etcd before it appears on the voter list."""
        self._pending_learner = node_id, clock.monotonic() + UNLISTED_GRACE_SECONDS
        await self._update_deny_list()

    def write_deny_list(self) -> None:
        """Write the list of certificates that etcd must reject. Blocks."""
        voter_set, (admitted, until) = self._voter_list.current, self._pending_learner
        allowed = {
            self._node.node_id,
            *((*voter_set.nodes, *voter_set.copies) if voter_set else ()),
        }
        if clock.monotonic() < until:
            allowed.add(admitted)
        self._voter.deny_list.update(allowed, self._serials)

    async def _update_deny_list(self) -> None:
        issued = self._collections.view(CERTIFICATES).values()
        self._serials = {one.serial: one.node_id for one in issued}
        self._serials |= {one.serial: one.node_id for one in self._node.network.sessions()}
        try:
            await trio.to_thread.run_sync(self.write_deny_list)
        except OSError as exc:
            if exc.strerror != self._crl_failure:
                logger.warning("cannot update etcd's certificate deny list: %s", exc)
            self._crl_failure = exc.strerror or ""
        else:
            self._crl_failure = ""

    async def _remove_if_unlisted(self) -> None:
        """Delete the local etcd member if the cluster removed it while this node was down."""
        voter_set = self._voter_list.current
        now = trio.current_time()
        if (
            voter_set is None
            or self._node.active_file is not None
            or self._node.node_id in (*voter_set.nodes, *voter_set.copies)
            or self._voter.member_config is None
        ):
            self._unlisted_since = None
        elif self.has_leader:
            self._unlisted_since = None
            try:
                _, revision = await self._local.get(VOTER_LIST_KEY, eventual=True)
            except StateError:
                return
            if revision.epoch < voter_set.epoch:
                # The cluster was recovered without this member, and any that returned with it.
                logger.warning("removing this node's outdated copy of the cluster state")
                await self._voter.remove_member()
        elif self._unlisted_since is None:
            self._unlisted_since = now
        elif now - self._unlisted_since > UNLISTED_GRACE_SECONDS:
            logger.info("this node is no longer an etcd member; removing its data")
            await self._voter.remove_member()

    async def _restart_if_outdated(self) -> None:
        """Restart etcd if its CA bundle or proxy changed, staggered by this node's place in the list.

        Does not query etcd, which cannot respond while it distrusts the new CA.
        """
        own, voter_set = self._node.node_id, self._voter_list.current
        nodes = voter_set.nodes if voter_set is not None else ()
        position = nodes.index(own) if own in nodes else len(nodes)
        if (
            await trio.to_thread.run_sync(self._voter.outdated_seconds)
            > position * RESTART_STAGGER_SECONDS
        ):
            logger.info(
                "restarting the local etcd: the CA bundle changed, or the relay is no longer needed"
            )
            self._voter.restart()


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
