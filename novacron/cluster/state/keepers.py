"""The voter list as each node knows it, and what the nodes say of themselves.

The list goes from node to node. A voter receives the CA key and may write tokens, so the key of an
ordinary node must not be enough to change the list: see :meth:`KeeperList._is_entitled`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final

import trio

from novacron.cluster.state import succession
from novacron.cluster.state.messages import ABOUT, About, Keepers, about_body, read_about
from novacron.cluster.state.store import Revision
from novacron.cluster.state.succession import same_store, supersedes
from novacron.data_directory import DataDirectory
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.session import PeerSession

logger = logging.getLogger("novacron.state")

WITHIN: Final = 3.0
CONFIRM_EVERY_SECONDS: Final = 3.0
MOST_ASKED: Final = 16
"""Nodes that are asked to confirm a list which came from a node that is not entitled to send it."""


class KeeperList:
    """
    Args:
      clusters: The names of this node's cluster, the first one first.
      about: What this node says of itself.
      replacing: Awaited before a peer's list replaces the known one.
    """

    def __init__(
        self,
        directory: DataDirectory,
        clusters: Sequence[str],
        network: Network,
        about: Callable[[], About],
        replacing: Callable[[Keepers | None, Keepers], Awaitable[None]],
    ) -> None:
        self.current: Keepers | None = None
        self.heard: dict[str, tuple[About, float]] = {}
        """Each node's last report, and its time."""
        self._heard_on: dict[str, PeerSession] = {}
        self._directory = directory
        self._path = directory.state / "keepers.json"
        self._clusters = clusters
        self._network = network
        self._about = about
        self._replacing = replacing
        self._news = trio.Event()
        self._unconfirmed = trio.Event()
        self._turn = trio.Lock()

    def load(self) -> None:
        """Read the list of before the restart, and set ``state/`` aside if it is outdated. Blocks."""
        directory = self._directory
        stored, last = self.discard_former_cluster()
        if last is None or last.engine == "external":
            last = None
        elif supersedes(last, stored):
            # The list in state/ is written first, so it is older only if it was restored.
            damaged = stored is None and (
                self._path.exists() or (directory.state / "etcd").exists()
            )
            if directory.state.exists() and not damaged:
                kept = directory.quarantine(directory.state)
                logger.warning("state/ is from an older backup and is not used; it is in %s", kept)
            stored, last = last, None
        self.current = stored
        if stored is not None and stored != last:
            self._store(stored)

    def discard_former_cluster(self) -> tuple[Keepers | None, Keepers | None]:
        """Set ``state/`` aside if this node has joined another cluster since: its list might be the newer
        one here, and its members and tokens would spread. Blocks.

        Returns the lists that remain in ``state/`` and ``pki/``. An external etcd leaves only the second.
        """
        directory = self._directory
        cluster, stored = succession.load(self._path)
        last_cluster, last = succession.load(directory.voter_list)
        has_left = last is not None and last_cluster not in self._clusters
        foreign = has_left if stored is None else cluster not in self._clusters
        if foreign and directory.state.exists():
            kept = directory.quarantine(directory.state)
            logger.warning("the state of the cluster that this node has left is in %s", kept)
        if has_left:
            directory.voter_list.unlink()
        return None if foreign else stored, None if has_left else last

    async def run(self) -> None:
        """Tell whoever comes, and all when there is news."""
        told: dict[PeerSession, Keepers | None] = {}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._confirm_offers)
            while True:
                present = self._network.sessions()
                told = {session: told[session] for session in present if session in told}
                for session in present:
                    if session not in told or told[session] != self.current:
                        told[session] = self.current
                        nursery.start_soon(self.ask, session.node_id)
                self._news = trio.Event()
                async with trio.open_nursery() as waiting:
                    waiting.start_soon(self._wait_sessions, set(present))
                    await self._news.wait()
                    waiting.cancel_scope.cancel()

    async def _wait_sessions(self, known: set[PeerSession]) -> None:
        if set(self._network.sessions()) == known:
            await self._network.wait_sessions_changed()
        self._news.set()

    # --- Reports -----------------------------------------------------------------------------------

    async def ask(self, node_id: str) -> About | None:
        """That node's current report; None: nothing, or it is of a release before there was this."""
        session = self._network.session(node_id)
        return None if session is None else await self._ask(session)

    async def _ask(self, session: PeerSession) -> About | None:
        try:
            answer = read_about(
                await session.request(ABOUT, about_body(self._about()), within=WITHIN)
            )
        except (NovaCronError, KeyError, TypeError, ValueError) as exc:
            logger.debug("node %s says nothing of the state: %s", session.node_id, exc)
            return None
        await self._note(session, answer)
        return answer

    async def survey(self, nodes: Collection[str]) -> dict[str, About]:
        """The reports of those other *nodes* that can be reached within a few seconds."""
        reports: dict[str, About] = {}

        async def ask(node_id: str) -> None:
            try:
                with trio.fail_after(WITHIN):
                    session = self._network.session(node_id) or await self._network.reach(node_id)
            except (NovaCronError, trio.TooSlowError):
                return
            if (about := await self._ask(session)) is not None:
                reports[node_id] = about

        async with trio.open_nursery() as nursery:
            # Only members: reach() would dial any address that a peer has put on a list.
            for node_id in self._others().intersection(nodes):
                nursery.start_soon(ask, node_id)
        return reports

    async def ask_all(self) -> bool:
        """Ask every connected node, and adopt its list; whether there was one, and all have answered."""
        connected = {session.node_id for session in self._network.sessions()}
        return bool(connected) and len(await self.survey(connected)) == len(connected)

    async def hear(self, session: PeerSession, body: bytes) -> bytes:
        """Handler of :data:`~novacron.cluster.state.messages.ABOUT`."""
        await self._note(session, read_about(body))
        return about_body(self._about())

    async def may_serve(self, session: PeerSession) -> bool:
        """Whether this node's state is the one that the peer means. A node that was restored from a backup
        is still on the peer's list, and must not answer from its old state before it has heard that."""
        if self._heard_on.get(session.node_id) is not session and await self._ask(session) is None:
            return False
        known, theirs = self.current, self.heard[session.node_id][0].keepers
        if known is None:
            return False
        if theirs is None or not supersedes(theirs, known):
            return True
        return same_store(theirs, known) and len(known.nodes) > 1

    # --- Lists of peers ----------------------------------------------------------------------------

    async def _note(self, session: PeerSession, about: About) -> None:
        self.heard[session.node_id] = about, trio.current_time()
        self._heard_on[session.node_id] = session
        offered = about.keepers
        if offered is None or not supersedes(offered, self.current):
            return
        if await self._is_entitled(session, offered):
            await self._change(offered, from_peer=True)
        else:
            self._unconfirmed.set()

    async def _is_entitled(self, session: PeerSession, offered: Keepers) -> bool:
        known = self.current
        # A copy counts: `cluster recover` runs on it, and it is the next node to vote.
        if known is None or session.node_id in (*known.nodes, *known.copies):
            return True
        # The rest is for a node that was away while all voters were replaced.
        if await trio.to_thread.run_sync(_holds_ca_key, session.stream.peer_certificate):
            return True
        if any(map(self._network.session, known.nodes)):
            return False
        # With external certificates nobody holds a CA key. Most nodes, and never a single one, then count.
        witnesses = sum(
            about.keepers == offered and self._network.session(node) is not None
            for node, (about, _) in self.heard.items()
        )
        return witnesses >= 2 and 2 * witnesses > len(self._others().difference(known.nodes))

    def refused(self) -> dict[str, Keepers]:
        """Newer lists that connected nodes have sent without being entitled to, by node."""
        return {
            node: about.keepers
            for node, (about, _) in self.heard.items()
            if about.keepers is not None
            and supersedes(about.keepers, self.current)
            and self._network.session(node) is not None
        }

    async def _confirm_offers(self) -> None:
        """A relayed list is a reason to ask the nodes that are entitled to send it."""
        while True:
            await self._unconfirmed.wait()
            self._unconfirmed = trio.Event()
            lists = [one for one in (self.current, *self.refused().values()) if one is not None]
            nodes = dict.fromkeys(node for one in lists for node in (*one.nodes, *one.copies))
            await self.survey(list(nodes)[:MOST_ASKED])
            await trio.sleep(CONFIRM_EVERY_SECONDS)

    def _others(self) -> set[str]:
        connected = {session.node_id for session in self._network.sessions()}
        return connected.union(row["node_id"] for row in self._network.nodes()[1:])

    # --- Changes -----------------------------------------------------------------------------------

    async def announce(
        self, revision: Revision, nodes: tuple[str, ...], copies: tuple[str, ...]
    ) -> None:
        """For the leader: these are the voters and copies since *revision*."""
        await self.adopt(succession.continued(self.current, revision, nodes, copies))

    async def adopt(self, keepers: Keepers) -> None:
        """Go by *keepers*, which this node has made, if it is the newer list."""
        await self._change(keepers, from_peer=False)

    async def settled(self) -> None:
        """Return when no change of the list is under way."""
        async with self._turn:
            return

    async def _change(self, keepers: Keepers, *, from_peer: bool) -> None:
        async with self._turn:
            known = self.current
            if not supersedes(keepers, known):
                return
            if known is not None and known.epoch == keepers.epoch and not keepers.origin:
                # Older releases drop the fields that they do not know.
                keepers = Keepers(*keepers[:5], *known[5:])
            with trio.CancelScope(shield=True):
                if from_peer:
                    await self._replacing(known, keepers)
                self.current = keepers
                self._news.set()
                await trio.to_thread.run_sync(self._store, keepers)

    def _store(self, keepers: Keepers) -> None:
        try:
            for path in (self._path, self._directory.voter_list):
                succession.save(path, self._clusters[0], keepers)
        except OSError as exc:
            # It is heard again after a restart.
            logger.warning("cannot store the voter list: %s", exc)


def _holds_ca_key(certificate: bytes) -> bool:
    """Whether the CA says so in a peer's *certificate*, which the handshake has verified. Blocks."""
    from novacron.security.pki import inspection

    return inspection.holds_authority(inspection.load_der(certificate))
