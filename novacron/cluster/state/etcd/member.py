"""One member of etcd: what it is asked, and what it says of itself and of the others."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Final

from novacron.cluster.state.errors import StateAwayError, StateCompactedError, StateUnknownError
from novacron.cluster.state.etcd.answers import STALE_LOGIN, failure
from novacron.cluster.state.etcd.connection import (
    LOST,
    Address,
    Connection,
    Connections,
    JsonObject,
    read_answer,
)
from novacron.record import Record

_OK: Final = 200


class Seat(Record):
    """A member, as the list of members has it."""

    id: int
    name: str
    """Empty until it was started."""
    peer_url: str
    learner: bool


class Standing(Record):
    """How a member is, by its own word."""

    id: int
    leader: int
    """Id of the member that leads; 0: none does."""
    version: str
    learner: bool
    bytes: int
    bytes_in_use: int
    revision: int


class Alarm(Record):
    member: int
    kind: str
    """``NOSPACE`` or ``CORRUPT``."""


class Member:
    """Every call raises StateAwayError, StateUnknownError, or what
    :func:`~novacron.cluster.state.etcd.answers.failure` makes of the answer."""

    def __init__(self, address: Address, login: Callable[[Member], Awaitable[str]] | None = None):
        self.connections = Connections(address)
        self._login = login

    @property
    def name(self) -> str:
        return self.connections.address.url

    async def ask(self, path: str, body: JsonObject) -> JsonObject:
        """Have the gateway do /v3/*path*."""
        if self._login is not None and not self.connections.headers:
            token = await self._login(self)
            self.connections.headers = [(b"authorization", token.encode())]
        status, answer = await self.connections.ask(f"/v3/{path}", body)
        if status != _OK:
            error = failure(self.name, status, answer)
            if any(part in error.why for part in STALE_LOGIN):
                self.connections.headers = ()
            raise error
        return answer

    async def watch(self, body: JsonObject) -> Stream:
        """A connection of its own, which is all that ends a watch of the gateway."""
        connection = await self.connections.dial()
        try:
            # Without it a member that has lost the majority says nothing for ever.
            headers = [*self.connections.headers, (b"grpc-metadata-hasleader", b"true")]
            data = json.dumps({"create_request": body}).encode()
            status = await connection.begin("/v3/watch", data, headers)
        except LOST as exc:
            await connection.aclose()
            raise StateAwayError(self.name, why=str(exc)) from exc
        except BaseException:
            await connection.aclose()
            raise
        return Stream(self.name, connection, status)

    async def aclose(self) -> None:
        await self.connections.aclose()

    # --- Members -----------------------------------------------------------------------------------

    async def seats(self) -> list[Seat]:
        """Every member, as this one knows them."""
        answer = await self.ask("cluster/member/list", {})
        return [_seat(row) for row in answer.get("members", ())]

    async def standing(self) -> Standing:
        answer = await self.ask("maintenance/status", {})
        header = answer.get("header", {})
        return Standing(
            int(header.get("member_id", 0)),
            int(answer.get("leader", 0)),
            str(answer.get("version", "")),
            bool(answer.get("isLearner", False)),
            int(answer.get("dbSize", 0)),
            int(answer.get("dbSizeInUse", 0)),
            int(header.get("revision", 0)),
        )

    async def add_learner(self, peer_url: str) -> int:
        """The new member's id. It votes once :meth:`promote` was accepted: a plain voter would count
        before it is there, and one that is added to a single one stops all writes."""
        answer = await self.ask("cluster/member/add", {"peerURLs": [peer_url], "isLearner": True})
        return int(answer["member"]["ID"])

    async def promote(self, id: int) -> None:
        """Raises VoterRefusedError: it has not caught up yet."""
        await self.ask("cluster/member/promote", {"ID": str(id)})

    async def update(self, id: int, peer_url: str) -> None:
        await self.ask("cluster/member/update", {"ID": str(id), "peerURLs": [peer_url]})

    async def remove(self, id: int) -> None:
        await self.ask("cluster/member/remove", {"ID": str(id)})

    async def hand_over(self, id: int) -> None:
        """Let the member *id* lead; only the leader can."""
        await self.ask("maintenance/transfer-leadership", {"targetID": str(id)})

    # --- Room --------------------------------------------------------------------------------------

    async def alarms(self) -> list[Alarm]:
        answer = await self.ask("maintenance/alarm", {"action": "GET"})
        return [
            Alarm(int(row.get("memberID", 0)), str(row.get("alarm", "NONE")))
            for row in answer.get("alarms", ())
        ]

    async def disarm(self, alarm: Alarm) -> None:
        body = {"action": "DEACTIVATE", "memberID": str(alarm.member), "alarm": alarm.kind}
        await self.ask("maintenance/alarm", body)

    async def compact(self, revision: int) -> None:
        """Forget what was replaced before *revision*."""
        await self.ask("kv/compaction", {"revision": str(revision), "physical": True})

    async def defragment(self) -> None:
        """Give the room back. The member answers nobody meanwhile."""
        await self.ask("maintenance/defragment", {})


class Stream:
    """The answers to one request that has many: a line of JSON each."""

    def __init__(self, name: str, connection: Connection, status: int) -> None:
        self.name = name
        self._status = status
        self._connection = connection
        self._buffer = bytearray()
        self._searched = 0

    async def next(self) -> JsonObject:
        """Raises StateAwayError: it is over; else what the answer says went wrong."""
        while (end := self._buffer.find(b"\n", self._searched)) < 0:
            self._searched = len(self._buffer)
            try:
                part = await self._connection.receive()
            except LOST as exc:
                raise StateAwayError(self.name, why=str(exc)) from exc
            if not part:
                raise StateAwayError(self.name, why="the member ended the watch")
            self._buffer += part
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        self._searched = 0
        try:
            found = read_answer(self.name, self._status, line)
        except StateUnknownError as exc:
            # A watch changes nothing, so its outcome is never in doubt.
            raise StateAwayError(self.name, why=exc.why, remedy=exc.remedy) from exc
        if "error" in found:
            error = failure(self.name, _OK, found["error"])
            if isinstance(error, StateCompactedError):
                raise error
            raise StateAwayError(self.name, why=error.why)
        answer: JsonObject = found["result"]
        return answer

    async def aclose(self) -> None:
        await self._connection.aclose()


def _seat(row: JsonObject) -> Seat:
    return Seat(
        int(row["ID"]),
        str(row.get("name", "")),
        str((row.get("peerURLs") or [""])[0]),
        bool(row.get("isLearner", False)),
    )
