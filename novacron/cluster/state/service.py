"""The state as this node takes part in it: keeps it, or knows who does."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

import trio

from novacron.cluster.authority_records import CERTIFICATES
from novacron.cluster.collections.service import Collections
from novacron.cluster.members import MemberSync
from novacron.cluster.state.backup import Backups
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.engine import Engine
from novacron.cluster.state.errors import StateAwayError, StateError, VoterError, voter_required
from novacron.cluster.state.etcd.access import outside_members
from novacron.cluster.state.etcd.engine import EtcdEngine
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.founding import START_OVER, find_cluster_state, find_external_state
from novacron.cluster.state.gossip.store import GossipStore
from novacron.cluster.state.hybrid import HybridStore
from novacron.cluster.state.keepers import KeeperList
from novacron.cluster.state.messages import (
    ABOUT,
    READ,
    SEAT,
    WATCH,
    WRITE,
    About,
    Keepers,
    Seating,
    failed,
    pack,
    unpack,
)
from novacron.cluster.state.mode import CHOSEN, Mode
from novacron.cluster.state.remote import RemoteEngine
from novacron.cluster.state.server import StateServer
from novacron.cluster.state.succession import outdates_etcd, same_store
from novacron.cluster.state.voters.ability import Abilities, Ability
from novacron.cluster.state.voters.addresses import Addresses
from novacron.cluster.state.voters.growth import KEEPERS, Growth
from novacron.cluster.state.voters.handover import move
from novacron.cluster.state.voters.process import Voter
from novacron.cluster.state.voters.upkeep import look_after, restart_if_outdated
from novacron.config.dwcp import AssSettings
from novacron.data_directory import DataDirectory
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.session import PeerSession, RequestHandler
from novacron.observe import Gauge
from novacron.security import Security

logger = logging.getLogger("novacron.state")

_VOTES: Final = Gauge(
    "novacron_state_votes", "1 while this node's etcd serves the shared state, 0 while it should."
)
DATA_MISSING: Final = "its data is missing"
LOOK_EVERY: Final = 3.0
ANSWER_SECONDS: Final = 10.0
LEAVES_AFTER: Final = 60.0
"""Seconds; one that is just being seated is on no list for a moment."""


class Service:
    """
    Args:
      address: Where other nodes reach this one, ``host`` or ``host:port``.
    """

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
        self._abilities = Abilities(security, address, settings.port)
        self.ability = Ability("", "", "it is just starting")
        self.voter = Voter(directory, node_id, security, self._write_deny_list)
        self._serials: dict[str, str] = {}
        self._admitted = ("", 0.0)
        """The node that is becoming a learner, and until when it may."""
        self.embedded: EmbeddedState | None = None
        """Where the state lies in this node's file."""
        self.file_epoch = 0
        self.outside: list[EtcdEngine] = []
        """Ways to an etcd that the nodes do not run."""
        self._remote: dict[str, RemoteEngine] = {}
        self._local = EtcdEngine(self.voter.member)
        decided = self._decided = StateClient(
            node_id, self.engines, lambda: self.collections.reload()
        )
        self.in_cluster = trio.Event()
        """Set once :attr:`store` is the cluster's state, and not a file that only this node knows."""
        self._gossip = GossipStore(node_id, network)
        self.mode = Mode(decided, self._gossip, chosen=settings.mode == "gossip")
        self.store = HybridStore(decided, self._gossip, self.mode)
        self.collections = Collections(
            self.store,
            directory.state / "collections.db",
            lambda: bool(self.outside) or self.is_voter(node_id),
        )
        self.members = MemberSync(network, self.collections)
        self._clusters = security.certificates.cluster_hashes()
        self.keepers = KeeperList(directory, self._clusters, network, self.about, self._replacing)
        self.backups = Backups(self, self._clusters)
        self.serving = StateServer(self._own_engine, self.is_voter, self._has_copy)
        self.growth = Growth(
            node_id,
            network,
            self.keepers,
            self,
            decided,
            settings.voters,
            self.members.is_removal_confirmed,
        )
        self.handlers: Mapping[str, RequestHandler] = {
            ABOUT: self.keepers.hear,
            READ: partial(self._serve, self.serving.read),
            WRITE: partial(self._serve, self.serving.write),
            WATCH: partial(self._serve, self.serving.watch),
            SEAT: self.take_seat,
            **self._gossip.exchange.handlers,
        }
        self._serves = False
        self._revision = 0
        self._verified = False
        """Whether this node's etcd may be used; see :meth:`_start_voter`."""
        self._growing = trio.CancelScope()
        self._growth_pause = trio.Lock()
        self._found_failure = ""
        """Why etcd did not answer when the state was to move into it."""
        self._crl_failure = ""
        self._idle_since: float | None = None
        """Since when the node's etcd serves nobody."""
        self._nursery: trio.Nursery | None = None
        network.watch_expulsions(self._expelled)

    # --- The ways to the state ---------------------------------------------------------------------

    def engines(self) -> Sequence[Engine]:
        if self.outside:
            return self.outside
        own = self._own_engine()
        found: list[Engine] = [] if own is None else [own]
        keepers = self.keepers.current
        if self.file is None and keepers is not None:
            for node in keepers.nodes:
                if node != self.node_id:
                    if node not in self._remote:
                        self._remote[node] = RemoteEngine(node, self.network)
                    found.append(self._remote[node])
        return found

    @property
    def file(self) -> EmbeddedState | None:
        """This node's file, while the state is there. One that knew no other node has had a state of its own,
        which counts no more once it knows of the cluster's."""
        keepers = self.keepers.current
        return self.embedded if keepers is None or self._has_file() else None

    def _own_engine(self) -> Engine | None:
        if self.file is not None:
            return self.file
        keepers = self.keepers.current
        votes = keepers is not None and self.node_id in keepers.nodes
        return self._local if votes and self.voter.running and self._verified else None

    def is_voter(self, node_id: str) -> bool:
        """Whether that node holds the state: as a voter, or in its file while the cluster has no etcd."""
        keepers = self.keepers.current
        if keepers is None:
            return node_id == self.node_id and self.file is not None
        return node_id in keepers.nodes

    def _has_copy(self, node_id: str) -> bool:
        return self.keepers.current is not None and node_id in self.keepers.current.copies

    async def _serve(self, handler: RequestHandler, session: PeerSession, body: bytes) -> bytes:
        if not await self.keepers.may_serve(session):
            return pack(failed(StateAwayError("this node does not have the cluster's state")))
        return await handler(session, body)

    @property
    def founds(self) -> bool:
        """Whether this node's file is the cluster's, and not of a node that knows no other."""
        return self.file is not None and self.keepers.current is not None

    def _has_file(self) -> bool:
        """Whether the state begins in this node's file, or is there still."""
        keepers = self.keepers.current
        if keepers is not None:
            return keepers.engine == "embedded" and keepers.nodes == (self.node_id,)
        return self.is_founder or self._security.certificates.joined is None

    @property
    def is_founder(self) -> bool:
        """Whether a new cluster's state begins on this node."""
        certificates = self._security.certificates
        # Every voter holds the CA key, but only one node has made the CA.
        return (
            certificates.holds_authority and certificates.joined is None
        ) or self.settings.founder

    # --- Life --------------------------------------------------------------------------------------

    async def open(self) -> None:
        """Find out where the state is.

        Raises:
          DatabaseError, VoterError: what this node has of it cannot be used.
        """
        if self.settings.endpoints:
            self.outside = [EtcdEngine(member) for member in outside_members(self.settings)]
            self.in_cluster.set()
            await trio.to_thread.run_sync(self.keepers.discard_former_cluster)
            await self.collections.open()
            return
        await trio.to_thread.run_sync(self.keepers.load)
        await self.collections.open()
        seating = await trio.to_thread.run_sync(lambda: self.voter.seating)
        # A new file would be a second, empty state.
        if self._has_file() and (self.keepers.current is None or self.state_file.exists()):
            embedded = EmbeddedState(self.state_file, self.directory)
            for notice in await embedded.open():
                logger.warning(notice)
            head = await embedded.head()
            if head.moved:
                await embedded.close()
            else:
                self.embedded, self.file_epoch = embedded, head.epoch
                if seating is not None:
                    # Cut short while the state was moved into it: what it has may be half of it.
                    await self.voter.unseat()

    async def run(self) -> None:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._gossip.exchange.run)
                nursery.start_soon(self.mode.run)
                nursery.start_soon(self.collections.run)
                nursery.start_soon(self.members.run)
                if self.outside:
                    may_found = self._security.certificates.joined is None or self.settings.founder
                    await find_external_state(self, self._clusters, may_found)
                else:
                    await self._keep()
        finally:
            await self._close_connections()

    async def _close_connections(self) -> None:
        """Called when the tasks above have ended, and again when etcd has: peers and other components
        may have used it in between."""
        with trio.CancelScope(shield=True):
            await self.serving.aclose()
            for member in (self.voter.member, *(engine.member for engine in self.outside)):
                await member.aclose()

    async def _keep(self) -> None:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self.ability = await trio.to_thread.run_sync(self._abilities.find)
            nursery.start_soon(self.keepers.run)
            nursery.start_soon(find_cluster_state, self)
            await self._start_voter(nursery)
            nursery.start_soon(self._grow)
            nursery.start_soon(self._look)
            nursery.start_soon(Addresses(self, self._security).run)

    async def _start_voter(self, nursery: trio.Nursery) -> None:
        """The only voter needs nobody for a quorum, even if its data is from a backup. So it first asks the
        node with the copy, which may have a newer list or newer changes."""
        keepers, copied = self.keepers.current, 0
        if keepers is not None and keepers.nodes == (self.node_id,) and keepers.copies:
            reports = await self.keepers.survey(keepers.copies)
            if self.keepers.current == keepers:
                copied = max((about.revision for about in reports.values()), default=0)
        nursery.start_soon(self.voter.run)
        if copied and self.voter.seating is not None and not self.voter.lost:
            with contextlib.suppress(StateError):
                await self.voter.wait_started()
                if (await self.voter.member.standing()).revision < copied:
                    await self.set_etcd_aside()
        self._verified = True

    async def _grow(self) -> None:
        while True:
            with trio.CancelScope() as self._growing:
                async with self._growth_pause:
                    await self.keepers.settled()
                await self.growth.run()
            self.growth.leads = False

    @contextlib.asynccontextmanager
    async def growth_paused(self) -> AsyncIterator[None]:
        """Change no voters and publish no list meanwhile."""
        async with self._growth_pause:
            self._growing.cancel()
            yield

    async def _replacing(self, known: Keepers | None, offered: Keepers) -> None:
        """Stop using what this node has of another state than the one that a peer has *offered*."""
        another = known is None or not same_store(offered, known)
        named = offered.engine == "embedded" and offered.nodes == (self.node_id,)
        if self.embedded is not None and not (named and offered.epoch == self.file_epoch):
            logger.info("the cluster has a shared state already: this node's file is not used")
            self._growing.cancel()
            unused, self.embedded, another = self.embedded, None, True
            if named:
                # Or the next boot would take it for the file that is lost.
                with contextlib.suppress(NovaCronError):
                    await unused.move_out()
            await unused.close()
        if known is not None and self.voter.seating and outdates_etcd(offered, known, self.node_id):
            self._growing.cancel()
            another = True
            await (self.set_etcd_aside() if known.nodes == (self.node_id,) else self.voter.unseat())
        if another:
            self._decided.forget_revisions()
            self.collections.reload()

    async def set_etcd_aside(self) -> None:
        """Stop this node's etcd for good, and keep its data for the operator."""
        await self.voter.stop()
        with contextlib.suppress(OSError):
            kept = await trio.to_thread.run_sync(self.directory.quarantine, self.voter.directory)
            logger.warning("the data of this node's etcd is outdated; it is in %s", kept)
        await self.voter.unseat()

    def _expelled(self, node_id: str, why: NovaCronError) -> None:
        self.growth.expelled.add(node_id)

    async def close(self) -> None:
        self.network.unwatch_expulsions(self._expelled)
        await self.voter.stop()
        await self._close_connections()
        if self.embedded is not None:
            await self.embedded.close()

    async def _look(self) -> None:
        """See what has changed on this host, and keep its etcd well."""
        while True:
            if self.voter.running:
                await self._update_deny_list()
                try:
                    # An etcd that was started without a quorum accepts, and does not answer.
                    with trio.fail_after(ANSWER_SECONDS):
                        standing = await self.voter.member.standing()
                    self._serves, self._revision = standing.leader != 0, standing.revision
                    self._found_failure = ""
                    await look_after(self.voter, standing)
                except (StateError, trio.TooSlowError) as exc:
                    self._serves, self._revision = False, 0
                    logger.debug("etcd of this node: %s", exc)
                await restart_if_outdated(self.voter, self._turn())
            if self.voter.seating is not None:
                _VOTES.set(float(self._serves))
            await self._leave()
            await trio.sleep(LOOK_EVERY if self._serves or not self.voter.running else 0.2)
            self.ability = await trio.to_thread.run_sync(self._abilities.find)

    async def admit(self, node_id: str) -> None:
        """Open this node's etcd to a new learner, which is on no list before it has started."""
        self._admitted = node_id, time.monotonic() + LEAVES_AFTER
        await self._update_deny_list()

    def _write_deny_list(self) -> None:
        """Blocks."""
        keepers, (admitted, until) = self.keepers.current, self._admitted
        allowed = {self.node_id, *((*keepers.nodes, *keepers.copies) if keepers else ())}
        if time.monotonic() < until:
            allowed.add(admitted)
        self.voter.deny_list.update(allowed, self._serials)

    async def _update_deny_list(self) -> None:
        """Also without a quorum: a revoked peer must be refused then, too."""
        issued = self.collections.view(CERTIFICATES).values()
        self._serials = {one.serial: one.node_id for one in issued}
        self._serials |= {one.serial: one.node_id for one in self.network.sessions()}
        try:
            await trio.to_thread.run_sync(self._write_deny_list)
        except OSError as exc:
            if exc.strerror != self._crl_failure:
                logger.warning("cannot give etcd the list of certificates to refuse: %s", exc)
            self._crl_failure = exc.strerror or ""
        else:
            self._crl_failure = ""

    def _turn(self) -> int:
        keepers = self.keepers.current
        nodes = keepers.nodes if keepers is not None else ()
        return nodes.index(self.node_id) if self.node_id in nodes else len(nodes)

    @property
    def trouble(self) -> str:
        """Why this node cannot keep the state as it should; empty where it does, or need not."""
        keepers = self.keepers.current
        if self.file is not None:
            failure = self._etcd_failure()
            return f"etcd of this node does not run: {failure}" if failure else ""
        if keepers is not None and not any(map(self.network.session, keepers.nodes)):
            for node in self.keepers.refused():
                return f"{self.name_of(node)} names other voters, but no known voter confirms that"
        if keepers is None or self.node_id not in keepers.nodes:
            return ""
        if self.voter.running:
            return "" if self._serves else "the voters that are reached are no majority"
        return f"etcd of this node does not run: {self._etcd_failure() or 'it is just starting'}"

    def _etcd_failure(self) -> str:
        """Why this node's etcd cannot start or keeps exiting; empty where it runs, or need not."""
        if self.file is not None:
            return self.voter.failure or self._found_failure
        keepers = self.keepers.current
        if keepers is not None and self.node_id in keepers.nodes and self.voter.seating is None:
            missing = f"{DATA_MISSING} from {self.directory.state}"
            if len(keepers.nodes) > 1:
                return missing
            if keepers.copies:
                copy = self.name_of(keepers.copies[0])
                return f"{missing}; run `novacron cluster recover` on {copy}, which has a copy"
            return f"{missing}; restore it, or run `{START_OVER}`"
        failure, why_not = self.voter.failure, self.ability.why_not
        return f"{failure}; {why_not}" if failure and why_not and not self.ability.url else failure

    async def _leave(self) -> None:
        """A member that was taken out while its node was away ends as soon as it is started, for ever."""
        keepers = self.keepers.current
        now = trio.current_time()
        if (
            keepers is None
            or self.file is not None
            or self.node_id in (*keepers.nodes, *keepers.copies)
            or self.voter.seating is None
        ):
            self._idle_since = None
        elif self._serves:
            self._idle_since = None
            try:
                _, revision = await self._local.get(KEEPERS, eventual=True)
            except StateError:
                return
            if revision.epoch < keepers.epoch:
                # The cluster went on without this member, and perhaps others that have come back with it.
                logger.warning(
                    "what this node kept of the shared state is of the past, and is removed"
                )
                await self.voter.unseat()
        elif self._idle_since is None:
            self._idle_since = now
        elif now - self._idle_since > LEAVES_AFTER:
            logger.info("this node keeps the shared state no more")
            await self.voter.unseat()

    # --- Seats -------------------------------------------------------------------------------------

    @property
    def member(self) -> Member | None:
        return None if self.file is not None else self.voter.member

    @property
    def runs(self) -> bool:
        return self.voter.running

    def about(self) -> About:
        seating = None if self.voter.lost else self.voter.seating
        state = "down"
        if self.voter.running:
            state = "serves" if self._serves else "runs"
        url, version, why_not = self.ability
        member = 0 if seating is None else seating.id
        return About(
            self.keepers.current,
            url,
            version,
            CHOSEN if self.mode.chosen else why_not,
            member,
            state,
            self.growth.leads,
            self.growth.coming if self.growth.leads else "",
            self._etcd_failure(),
            self._revision if self.voter.running else 0,
            "" if seating is None else seating.url,
        )

    def name_of(self, node_id: str) -> str:
        """As people call it."""
        names = {row["node_id"]: row["name"] for row in self.network.nodes()}
        return names.get(node_id) or node_id[:8]

    async def restart_voter(self, *, alone: bool) -> None:
        """Start this node's etcd anew; *alone*: as the only member, whoever else there was."""
        assert self._nursery is not None
        await self.voter.stop()
        self._nursery.start_soon(partial(self.voter.run, alone=alone))
        await self.voter.wait_started()

    async def adopt_file(self, embedded: EmbeddedState, keepers: Keepers) -> None:
        """Keep the state in *embedded* from now on, and not in etcd."""
        with trio.CancelScope(shield=True):
            async with self.growth_paused():
                self.embedded, self.file_epoch = embedded, keepers.epoch
                # The list first: after a crash, etcd's data is the only copy until the list names the file.
                await self.keepers.adopt(keepers)
                self.collections.reload()
                await self.voter.unseat()

    async def found(self) -> None:
        """Move the state into an etcd of this node."""
        embedded = self.embedded
        assert embedded is not None
        url = self.ability.url
        seating = Seating(url, f"{self.node_id}={url}", True, 0)
        await self._sit(seating)
        try:
            await self.voter.wait_started()
        except VoterError as exc:
            self._found_failure = f"no answer ({exc.why})"
            raise
        self._found_failure = ""
        await self.voter.note(seating._replace(id=(await self.voter.member.standing()).id))
        embedded.frozen = True
        try:
            await move(embedded, self.voter.member)
            await embedded.move_out()
        except BaseException:
            embedded.frozen = False
            with trio.CancelScope(shield=True):
                await self.voter.unseat()
            raise
        self.embedded = None
        await embedded.close()
        self._serves = True
        logger.info("the shared state has moved from this node's file into its etcd")

    async def take_seat(self, session: PeerSession, body: bytes) -> bytes:
        """Handler of :data:`~novacron.cluster.state.messages.SEAT`."""
        try:
            asked = unpack(body)["seating"]
            # The leader may have published its list a moment ago.
            await self.keepers.ask(session.node_id)
            keepers = self.keepers.current
            if keepers is None or keepers.engine != "etcd" or session.node_id not in keepers.nodes:
                raise voter_required()
            if asked is None:
                await self.voter.unseat()
            else:
                await self._sit(Seating._read(asked))
        except NovaCronError as exc:
            return pack(failed(exc))
        return pack({})

    async def _sit(self, seating: Seating) -> None:
        assert self._nursery is not None
        await self.voter.seat(seating)
        self._serves = False
        self._nursery.start_soon(self.voter.run)

    def statistics(self) -> dict[str, Any]:
        keepers = self.keepers.current
        return {
            "engine": keepers.engine if keepers is not None else "embedded",
            "keepers": list(keepers.nodes) if keepers is not None else [],
            "votes": self._own_engine() is not None,
        }
