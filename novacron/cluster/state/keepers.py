"""Who keeps the state, as each node knows it, and what the nodes say of themselves.

The list goes from node to node: whoever has a newer one is believed, since only the node that leads the
voters makes a new one.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from novacron.cluster.state.messages import (
    ABOUT,
    About,
    Keepers,
    about_body,
    read_about,
    read_keepers,
)
from novacron.durable import make_directory, write_durably
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.session import PeerSession

logger = logging.getLogger("novacron.state")

WITHIN: Final = 3.0


class KeeperList:
    """
    Args:
      path: Where the list is kept over restarts.
      cluster: Whose list it is.
      about: What this node says of itself.
    """

    def __init__(
        self,
        path: Path,
        cluster: str,
        network: Network,
        about: Callable[[], About],
    ) -> None:
        self.current: Keepers | None = None
        self.heard: dict[str, tuple[About, float]] = {}
        """Each node's last report, and its time."""
        self._path = path
        self._cluster = cluster
        self._network = network
        self._about = about
        self._news = trio.Event()
        self._turn = trio.Lock()

    def load(self) -> str:
        """Read the list of before the restart; the cluster it is of, empty where there is none. Blocks. A list
        that is damaged is heard again."""
        try:
            body = json.loads(self._path.read_bytes())
            self.current = read_keepers(body["keepers"])
            return str(body["cluster"])
        except FileNotFoundError:
            return ""
        except (OSError, ValueError, KeyError, TypeError, NovaCronError) as exc:
            logger.warning("the list of nodes that keep the state is not used: %s", exc)
            return ""

    async def run(self) -> None:
        """Tell whoever comes, and all when there is news."""
        told: dict[PeerSession, Keepers | None] = {}
        async with trio.open_nursery() as nursery:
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

    async def ask(self, node_id: str) -> About | None:
        """That node's current report; None: nothing, or it is of a release before there was this."""
        session = self._network.session(node_id)
        if session is None:
            return None
        try:
            answer = read_about(
                await session.request(ABOUT, about_body(self._about()), within=WITHIN)
            )
        except (NovaCronError, KeyError, TypeError, ValueError) as exc:
            logger.debug("node %s says nothing of the state: %s", node_id, exc)
            return None
        await self._note(node_id, answer)
        return answer

    async def ask_all(self) -> bool:
        """Ask every connected node, and adopt its list; whether there was one, and all have answered."""
        answers: list[About | None] = []

        async def ask(node_id: str) -> None:
            answers.append(await self.ask(node_id))

        async with trio.open_nursery() as nursery:
            for session in self._network.sessions():
                nursery.start_soon(ask, session.node_id)
        return bool(answers) and None not in answers

    async def hear(self, session: PeerSession, body: bytes) -> bytes:
        """Handler of :data:`~novacron.cluster.state.messages.ABOUT`."""
        await self._note(session.node_id, read_about(body))
        return about_body(self._about())

    async def _note(self, node_id: str, about: About) -> None:
        self.heard[node_id] = about, trio.current_time()
        if about.keepers is not None:
            await self.adopt(about.keepers)

    async def adopt(self, keepers: Keepers) -> None:
        """Go by *keepers* from now on, if it is the newer list."""
        known = self.current
        if known is not None and keepers[:2] <= known[:2]:
            return
        self.current = keepers
        self._news.set()
        async with self._turn:
            try:
                await trio.to_thread.run_sync(self._store, self.current)
            except OSError as exc:
                # It is heard again after a restart.
                logger.warning("the list of nodes that keep the state is not stored: %s", exc)

    def _store(self, keepers: Keepers) -> None:
        make_directory(self._path.parent)
        body = {"cluster": self._cluster, "keepers": keepers._asdict()}
        write_durably(self._path, json.dumps(body).encode())
