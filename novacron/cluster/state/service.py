"""This node's part in the cluster state, as a voter, a learner or a client."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

import trio

from novacron.cluster.collections.local_copy import REPLICA_FILE
from novacron.cluster.collections.service import Collections
from novacron.cluster.members import MemberSync
from novacron.cluster.state.backup import ClusterBackups
from novacron.cluster.state.bootstrap import (
    START_OVER_COMMAND,
    find_cluster_state,
    find_external_state,
)
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.engine import StateEngine
from novacron.cluster.state.errors import (
    StateError,
    StateUnavailableError,
    VoterError,
    voter_required_error,
)
from novacron.cluster.state.etcd.access import external_members
from novacron.cluster.state.etcd.engine import EtcdEngine
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.gossip.store import GossipStore
from novacron.cluster.state.hybrid import HybridStore
from novacron.cluster.state.messages import (
    ASSIGN_MEMBER_METHOD,
    READ,
    REPORT_METHOD,
    WATCH,
    WRITE,
    MemberConfig,
    VoterReport,
    VoterSet,
    build_error_response,
    encode_message_body,
    unpack,
)
from novacron.cluster.state.mode import FORCED_GOSSIP_REASON, GossipMode
from novacron.cluster.state.remote import RemoteEngine
from novacron.cluster.state.server import StateServer
from novacron.cluster.state.succession import outdates_etcd, same_store
from novacron.cluster.state.voter_list import VoterList
from novacron.cluster.state.voters.addresses import PeerUrlUpdater
from novacron.cluster.state.voters.eligibility import Eligibility, EligibilityProbe
from novacron.cluster.state.voters.handover import copy_to_etcd
from novacron.cluster.state.voters.maintenance import EtcdMaintenance, use_second_address
from novacron.cluster.state.voters.process import EtcdProcess
from novacron.cluster.state.voters.reconciler import MembershipReconciler
from novacron.config.dwcp import AssSettings
from novacron.data_directory import DataDirectory
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.session import PeerSession, RequestHandler
from novacron.security import Security
from novacron.system import presence

logger = logging.getLogger("novacron.state")

DATA_MISSING: Final = "its data is missing"


class ClusterStateService:
    """Runs the cluster state on this node, which peers reach at *address* (``host[:port]``)."""

    def __init__(
        self,
        node_id: str,
        security: Security,
        network: Network,
        settings: AssSettings,
        directory: DataDirectory,
        address: str,
    ) -> None:
        self.node_id = node_id
        self.network = network
        self.settings = settings
        self._security = security
        self.directory = directory
        self.state_file = directory.state / "state.db"
        self._eligibility_probe = EligibilityProbe(security, address, settings.port)
        self.eligibility = Eligibility("", "", "the node is still starting")
        self.voter = EtcdProcess(
            directory, node_id, security, lambda: self._maintenance.write_deny_list()
        )
        self.embedded: EmbeddedState | None = None
        self.file_epoch = 0
        self.external: list[EtcdEngine] = []
        self._remote: dict[str, RemoteEngine] = {}
        self._local = EtcdEngine(self.voter.member)
        consensus = self._consensus = StateClient(
            node_id, self.engines, lambda: self.collections.reload()
        )
        self.in_cluster = trio.Event()
        """Set once :attr:`store` is the cluster's state rather than a standalone file."""
        self._gossip = GossipStore(node_id, network)
        self.mode = GossipMode(consensus, self._gossip, forced=settings.mode == "gossip")
        self.store = HybridStore(consensus, self._gossip, self.mode)
        replica, is_large = directory.state / REPLICA_FILE, network.is_large
        self.collections = Collections(
            self.store, replica, lambda: bool(self.external) or self.is_voter(node_id), is_large
        )
        self.members = MemberSync(network, self.collections)
        self._clusters = security.certificates.cluster_hashes()
        self.voter_list = VoterList(
            directory, self._clusters, network, self.status_report, self._discard_outdated_state
        )
        self.backups = ClusterBackups(self.store, self.collections, self.engines, self._clusters)
        self.server = StateServer(self._local_state_engine, self.is_voter, self._is_learner)
        self.reconciler = MembershipReconciler(
            node_id,
            network,
            self.voter_list,
            self,
            consensus,
            settings.voters,
            self.members.is_removal_confirmed,
        )
        self.handlers: Mapping[str, RequestHandler] = {
            REPORT_METHOD: self.voter_list.handle_report,
            READ: partial(self._serve_if_state_is_current, self.server.handle_read_request),
            WRITE: partial(self._serve_if_state_is_current, self.server.handle_write_request),
            WATCH: partial(self._serve_if_state_is_current, self.server.handle_watch_request),
            ASSIGN_MEMBER_METHOD: self.handle_member_request,
            **self._gossip.exchange.handlers,
        }
        self._maintenance: EtcdMaintenance = EtcdMaintenance(
            self, self.collections, self._local, self._eligibility_probe
        )
        self._etcd_data_verified = False
        self._reconcile_scope = trio.CancelScope()
        self._reconcile_lock = trio.Lock()
        self._nursery: trio.Nursery | None = None
        network.watch_expulsions(self._record_expelled_node)

    def engines(self) -> Sequence[StateEngine]:
        """Return the endpoints through which this node can reach the state, its own first."""
        if self.external:
            return self.external
        found: list[StateEngine] = [] if (own := self._local_state_engine()) is None else [own]
        voter_set, patience = self.voter_list.current, self.collections.patience
        if self.active_file is None and voter_set is not None:
            for node in voter_set.nodes:
                if node != self.node_id:
                    if node not in self._remote:
                        self._remote[node] = RemoteEngine(node, self.network, patience)
                    found.append(self._remote[node])
        return found

    @property
    def active_file(self) -> EmbeddedState | None:
        """The local state file, unless the cluster's state has superseded it."""
        voter_set = self.voter_list.current
        return self.embedded if voter_set is None or self._state_belongs_in_local_file() else None

    def _local_state_engine(self) -> StateEngine | None:
        """Return the local state file or etcd, if this node may serve the state from it."""
        if self.active_file is not None:
            return self.active_file
        voter_set = self.voter_list.current
        votes = voter_set is not None and self.node_id in voter_set.nodes
        return self._local if votes and self.voter.may_serve and self._etcd_data_verified else None

    def is_voter(self, node_id: str) -> bool:
        """Return whether a node stores the state, as an etcd voter or in its file."""
        voter_set = self.voter_list.current
        if voter_set is None:
            return node_id == self.node_id and self.active_file is not None
        return node_id in voter_set.nodes

    def _is_learner(self, node_id: str) -> bool:
        return self.voter_list.current is not None and node_id in self.voter_list.current.copies

    async def _serve_if_state_is_current(
        self, handler: RequestHandler, session: PeerSession, body: bytes
    ) -> bytes:
        if not await self.voter_list.may_serve(session):
            error = StateUnavailableError("this node does not have the current cluster state")
            return encode_message_body(build_error_response(error))
        return await handler(session, body)

    @property
    def hosts_cluster_file(self) -> bool:
        """Whether this node's file holds the cluster's state rather than a standalone one."""
        return self.active_file is not None and self.voter_list.current is not None

    def _state_belongs_in_local_file(self) -> bool:
        """Return whether this node alone should store the cluster state, in a file, not etcd."""
        voter_set = self.voter_list.current
        if voter_set is not None:
            return voter_set.engine == "embedded" and voter_set.nodes == (self.node_id,)
        return self.is_founder or self._security.certificates.joined is None

    @property
    def is_founder(self) -> bool:
        """Whether this node bootstraps the state of a new cluster."""
        certificates = self._security.certificates
        # Every voter holds the CA key, but only one node created the CA.
        return (certificates.is_first_node and certificates.joined is None) or self.settings.founder

    async def open(self) -> None:
        """Locate the cluster state and open its local files. Raises DatabaseError or VoterError."""
        if self.settings.endpoints:
            self.external = [EtcdEngine(member) for member in external_members(self.settings)]
            self.in_cluster.set()
            await trio.to_thread.run_sync(self.voter_list.discard_former_cluster)
            await self.collections.open()
            return
        await trio.to_thread.run_sync(self.voter_list.load)
        await self.collections.open()
        member_config = await trio.to_thread.run_sync(lambda: self.voter.member_config)
        # A new file would be a second, empty state.
        if self._state_belongs_in_local_file() and (
            self.voter_list.current is None or presence.exists(self.state_file)
        ):
            await self._open_state_file(has_member=member_config is not None)

    @contextlib.asynccontextmanager
    async def opened_state_file(self) -> AsyncIterator[EmbeddedState]:
        """Open the state file. Unless it becomes this node's state, close it, and delete it if it is new."""
        embedded = EmbeddedState(self.state_file, self.directory)
        existed = await trio.to_thread.run_sync(presence.exists, self.state_file)
        try:
            for notice in await embedded.open():
                logger.warning(notice)
            yield embedded
        finally:
            # Also after a stop or a failure: no one closes a service that has not opened.
            if self.embedded is not embedded:
                # The next boot would take a new, empty file for the state.
                await (embedded.close() if existed else embedded.delete())

    async def _open_state_file(self, *, has_member: bool) -> None:
        async with self.opened_state_file() as embedded:
            head = await embedded.head()
            if not head.moved:
                if has_member:
                    # The migration to etcd was interrupted, so etcd's data may be partial.
                    await self.voter.remove_member()
                self.embedded, self.file_epoch = embedded, head.epoch

    async def run(self) -> None:
        """Run gossip, record replication and the local etcd until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._gossip.exchange.run)
                nursery.start_soon(self.mode.run)
                nursery.start_soon(self.collections.run)
                nursery.start_soon(self.members.run)
                nursery.start_soon(self.server.run)
                if self.external:
                    founds = self._security.certificates.joined is None or self.settings.founder
                    await find_external_state(self.external, self.directory, self._clusters, founds)
                else:
                    await self._run_voter_tasks()
        finally:
            await self._close_connections()

    async def _close_connections(self) -> None:
        """Close the connections to etcd. Repeated after etcd stops, as others may reopen them."""
        with trio.CancelScope(shield=True):
            await self.server.aclose()
            for member in (self.voter.member, *(engine.member for engine in self.external)):
                await member.aclose()

    async def _run_voter_tasks(self) -> None:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self.eligibility = await trio.to_thread.run_sync(self._eligibility_probe.check)
            nursery.start_soon(self.voter_list.run)
            nursery.start_soon(find_cluster_state, self)
            await nursery.start(use_second_address, self, self._security)
            await self._start_voter(nursery)
            nursery.start_soon(self._run_membership_reconciler)
            nursery.start_soon(self._maintenance.run)
            nursery.start_soon(PeerUrlUpdater(self, self._security).run)

    async def _start_voter(self, nursery: trio.Nursery) -> None:
        """Start the local etcd, discarding its data if a learner has a newer revision."""
        # A sole voter forms a quorum by itself, even with data from a backup, so ask the learners.
        voter_set, copied = self.voter_list.current, 0
        if voter_set is not None and voter_set.nodes == (self.node_id,) and voter_set.copies:
            reports = await self.voter_list.collect_reports(voter_set.copies)
            if self.voter_list.current == voter_set:
                copied = max((report.revision for report in reports.values()), default=0)
        nursery.start_soon(self.voter.run)
        if copied and self.voter.member_config is not None and not self.voter.has_lost_data:
            with contextlib.suppress(StateError):
                await self.voter.wait_started()
                if (await self.voter.member.get_etcd_status()).revision < copied:
                    await self.quarantine_etcd()
        self._etcd_data_verified = True

    async def _run_membership_reconciler(self) -> None:
        while True:
            with trio.CancelScope() as self._reconcile_scope:
                async with self._reconcile_lock:
                    await self.voter_list.wait_idle()
                await self.reconciler.run()
            self.reconciler.is_leader = False

    @contextlib.asynccontextmanager
    async def reconciler_paused(self) -> AsyncIterator[None]:
        """Suspend membership changes and publication of the voter list."""
        async with self._reconcile_lock:
            self._reconcile_scope.cancel()
            yield

    async def _discard_outdated_state(self, known: VoterSet | None, offered: VoterSet) -> None:
        """Stop using local state that the *offered* voter list supersedes."""
        state_changed = known is None or not same_store(offered, known)
        named = offered.engine == "embedded" and offered.nodes == (self.node_id,)
        if self.embedded is not None and not (named and offered.epoch == self.file_epoch):
            logger.info("the cluster already has a state; ignoring this node's state file")
            self._reconcile_scope.cancel()
            unused, self.embedded, state_changed = self.embedded, None, True
            if named:
                # Otherwise the next boot would mistake it for the lost file.
                with contextlib.suppress(NovaCronError):
                    await unused.mark_migrated()
            await unused.close()
        if (
            known is not None
            and self.voter.member_config
            and outdates_etcd(offered, known, self.node_id)
        ):
            self._reconcile_scope.cancel()
            state_changed = True
            await (
                self.quarantine_etcd()
                if known.nodes == (self.node_id,)
                else self.voter.remove_member()
            )
        if state_changed:
            self._consensus.forget_revisions()
            self.collections.reload()

    async def quarantine_etcd(self) -> None:
        """Remove this node's etcd member, keeping its data in quarantine for the operator."""
        await self.voter.stop()
        with contextlib.suppress(OSError):
            quarantined = await trio.to_thread.run_sync(
                self.directory.quarantine, self.voter.directory
            )
            logger.warning("moved this node's outdated etcd data to %s", quarantined)
        await self.voter.remove_member()

    def _record_expelled_node(self, node_id: str, why: NovaCronError) -> None:
        self.reconciler.expelled.add(node_id)

    async def close(self) -> None:
        """Stop the local etcd, and close its connections and the state file."""
        self.network.unwatch_expulsions(self._record_expelled_node)
        try:
            await self.voter.stop()
            await self._close_connections()
        finally:
            if self.embedded is not None:
                await self.embedded.close()

    async def admit_learner(self, node_id: str) -> None:
        await self._maintenance.admit_learner(node_id)

    @property
    def lacks_quorum(self) -> bool:
        """Whether this node knows that it has none. One that is no voter may not know."""
        if self.active_file is not None or (voter_set := self.voter_list.current) is None:
            return False
        if self.node_id in voter_set.nodes:
            return not (self.voter.running and self._maintenance.has_leader)
        return not any(map(self.network.session, voter_set.nodes))

    @property
    def health_problem(self) -> str:
        """The problem to report in the health check, or an empty string."""
        voter_set = self.voter_list.current
        if self.active_file is not None:
            failure = self._why_etcd_fails()
            return f"etcd is not running on this node: {failure}" if failure else ""
        if voter_set is not None and not any(map(self.network.session, voter_set.nodes)):
            for node in self.voter_list.unconfirmed_lists():
                return f"{self.display_name(node)} reports a different voter list, which no known voter confirms"
        if voter_set is None or self.node_id not in voter_set.nodes:
            return ""
        if self.voter.running:
            return "" if self._maintenance.has_leader else "cannot reach a quorum"
        return f"etcd is not running on this node: {self._why_etcd_fails() or 'still starting'}"

    def _why_etcd_fails(self) -> str:
        if self.active_file is not None:
            return self.voter.failure or self._maintenance.migration_failure
        voter_set = self.voter_list.current
        if (
            voter_set is not None
            and self.node_id in voter_set.nodes
            and self.voter.member_config is None
        ):
            missing = f"{DATA_MISSING} from {self.directory.state}"
            if len(voter_set.nodes) > 1:
                return missing
            if voter_set.copies:
                copy = self.display_name(voter_set.copies[0])
                return f"{missing}; run `novacron cluster recover` on {copy}, which has a copy"
            return f"{missing}; restore it, or run `{START_OVER_COMMAND}`"
        failure, why_not = self.voter.failure, self.eligibility.why_not
        return (
            f"{failure}; {why_not}" if failure and why_not and not self.eligibility.url else failure
        )

    @property
    def member(self) -> Member | None:
        """The client for the local etcd; None while the state is in this node's file."""
        return None if self.active_file is not None else self.voter.member

    @property
    def is_etcd_running(self) -> bool:
        return self.voter.running

    def status_report(self) -> VoterReport:
        """Return this node's report on its etcd member and its ability to vote."""
        member_config = None if self.voter.has_lost_data else self.voter.member_config
        state = (
            ("serves" if self._maintenance.has_leader else "runs") if self.voter.running else "down"
        )
        url, version, why_not = self.eligibility
        member = 0 if member_config is None else member_config.id
        return VoterReport(
            self.voter_list.current,
            url,
            version,
            FORCED_GOSSIP_REASON if self.mode.forced else why_not,
            member,
            state,
            self.reconciler.is_leader,
            self.reconciler.pending_change if self.reconciler.is_leader else "",
            self._why_etcd_fails(),
            self._maintenance.revision if self.voter.running else 0,
            "" if member_config is None else member_config.url,
            self.voter.is_restart_announced,
            self.voter.network_problem,
            self.voter.both_networks_to,
        )

    def display_name(self, node_id: str) -> str:
        """Return a node's name, or its short id if it has none."""
        names = {row["node_id"]: row["name"] for row in self.network.nodes()}
        return names.get(node_id) or node_id[:8]

    async def restart_voter(self, *, alone: bool) -> None:
        """Restart the local etcd; with *alone*, force it to be the only member."""
        assert self._nursery is not None
        await self.voter.stop()
        self._nursery.start_soon(partial(self.voter.run, alone=alone))
        await self.voter.wait_started()

    async def adopt_file(self, embedded: EmbeddedState, voter_set: VoterSet) -> None:
        """Switch the cluster state from etcd to the file *embedded*."""
        with trio.CancelScope(shield=True):
            async with self.reconciler_paused():
                self.embedded, self.file_epoch = embedded, voter_set.epoch
                # List first: until it names the file, a crash leaves etcd's data as the only copy.
                await self.voter_list.adopt(voter_set)
                self.collections.reload()
                await self.voter.remove_member()

    async def migrate_to_etcd(self) -> None:
        """Start the first etcd member on this node and migrate the state file into it."""
        embedded = self.embedded
        assert embedded is not None
        url = self.eligibility.url
        member_config = MemberConfig(url, f"{self.node_id}={url}", True, 0)
        await self._start_new_etcd_member(member_config)
        try:
            await self.voter.wait_started()
        except VoterError as exc:
            self._maintenance.migration_failure = f"no response ({exc.why})"
            raise
        self._maintenance.migration_failure = ""
        await self.voter.save_config(
            member_config._replace(id=(await self.voter.member.get_etcd_status()).id)
        )
        embedded.frozen = True
        try:
            await copy_to_etcd(embedded, self.voter.member)
            await embedded.mark_migrated()
        except BaseException:
            embedded.frozen = False
            with trio.CancelScope(shield=True):
                await self.voter.remove_member()
            raise
        self.embedded = None
        await embedded.close()
        self._maintenance.has_leader = True
        logger.info("migrated the cluster state from the local file to etcd")

    async def handle_member_request(self, session: PeerSession, body: bytes) -> bytes:
        """Handle ``state.seat``: start or remove this node's etcd member."""
        try:
            request = unpack(body)["seating"]
            # The leader may have published its list a moment ago.
            await self.voter_list.fetch_report(session.node_id)
            voter_set = self.voter_list.current
            if (
                voter_set is None
                or voter_set.engine != "etcd"
                or session.node_id not in voter_set.nodes
            ):
                raise voter_required_error()
            if request is None:
                await self.voter.remove_member()
            else:
                await self._start_new_etcd_member(MemberConfig._read(request))
        except NovaCronError as exc:
            return encode_message_body(build_error_response(exc))
        return encode_message_body({})

    async def _start_new_etcd_member(self, member_config: MemberConfig) -> None:
        assert self._nursery is not None
        await self.voter.init_member(member_config)
        self._maintenance.has_leader = False
        self._nursery.start_soon(self.voter.run)

    def statistics(self) -> dict[str, Any]:
        """Return the state's engine, its voters and whether this node is one of them."""
        voter_set = self.voter_list.current
        return {
            "engine": voter_set.engine if voter_set is not None else "embedded",
            "keepers": list(voter_set.nodes) if voter_set is not None else [],
            "votes": self._local_state_engine() is not None,
        }
