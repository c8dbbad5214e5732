"""Asks the other nodes whether their hosts see a volume group, and how large its device is there."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from pydantic import Field

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node, Peers, UnknownRequestError
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.vm.storage.lvm.saved_pools import SavedLvmPools
from novacron.vm.storage.lvm.service.messages import GroupAbsentError

LIMIT_SECONDS: Final = hang_timeout(8.0)


class LookRequest(PeerMessage):
    uuid: str = Field(pattern=r"^[A-Za-z0-9-]{1,64}$")
    rescan: bool = False


class Sighting(PeerMessage):
    device_bytes: int = 0
    """0 if the host does not see the group."""
    has_pool: bool = False
    problem: str = ""
    """Why the host cannot tell."""


LVM_LOOK: Final = PeerCall("lvm.look", LookRequest, Sighting)


class Survey(Record):
    answers: Mapping[Node, Sighting]
    failures: Mapping[Node, NovaCronError]

    @property
    def seeing(self) -> list[Node]:
        return [node for node, one in self.answers.items() if one.device_bytes]

    def why_not_seeing(self) -> list[str]:
        """Return a phrase about each of the other nodes."""
        phrases = [
            f"{node.name} cannot look for the volume group ({one.problem})"
            if one.problem
            else f"{node.name} does not see the volume group"
            for node, one in self.answers.items()
            if not one.device_bytes
        ]
        phrases += [
            f"{node.name} runs an older release, without LVM pools"
            if isinstance(error, UnknownRequestError)
            else f"{node.name} does not respond"
            for node, error in self.failures.items()
        ]
        return sorted(phrases)


class Sightings:
    """*on_seen* is called when another node's question finds a group that is no pool here yet."""

    def __init__(self, peers: Peers, saved: SavedLvmPools, on_seen: Callable[[], None]) -> None:
        self._peers = peers
        self._saved = saved
        self._on_seen = on_seen
        LVM_LOOK.serve(peers, self._serve_look)

    async def survey(self, uuid: str, *, rescan: bool = False) -> Survey:
        request = LookRequest(uuid=uuid, rescan=rescan)
        answers, failures = await ask_each(
            self._peers.all_nodes(),
            lambda node: LVM_LOOK.call(
                self._peers, node.id, request, timeout_seconds=LIMIT_SECONDS
            ),
            limit_seconds=LIMIT_SECONDS,
        )
        return Survey(answers, failures)

    async def _serve_look(self, node: str, request: LookRequest) -> Sighting:
        client, has_pool = self._saved.client, bool(self._saved.name_of(request.uuid))
        try:
            state = await (client.rescan if request.rescan else client.state)(request.uuid)
        except GroupAbsentError:
            return Sighting(has_pool=has_pool)
        except NovaCronError as exc:
            return Sighting(has_pool=has_pool, problem=exc.why or exc.what)
        if not has_pool:
            self._on_seen()
        return Sighting(device_bytes=state.device_bytes, has_pool=has_pool)
