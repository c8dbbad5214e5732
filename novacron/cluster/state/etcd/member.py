"""A client for one etcd member's key-value, cluster and maintenance APIs."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from novacron.cluster.state.errors import (
    StateCompactedError,
    StateUnavailableError,
    StateUnknownError,
)
from novacron.cluster.state.etcd.connection import (
    CONNECTION_ERRORS,
    Address,
    EtcdConnection,
    EtcdConnectionPool,
    JsonObject,
    parse_response,
)
from novacron.cluster.state.etcd.error_mapping import STALE_AUTH_ERRORS, map_etcd_error
from novacron.record import Record

MEMBERSHIP_TIMEOUT_SECONDS: Final = 10.0
_HTTP_OK: Final = 200


class MemberInfo(Record):
    id: int
    name: str
    """Empty until the member has started."""
    peer_url: str
    learner: bool


class MemberStatus(Record):
    id: int
    leader: int
    """The leader's member id; 0 if there is none."""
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
    """A client for one etcd member. Every call may raise StateError."""

    def __init__(self, address: Address, login: Callable[[Member], Awaitable[str]] | None = None):
        self.connections = EtcdConnectionPool(address)
        self._login = login

    @property
    def name(self) -> str:
        """The etcd member's client URL, for messages."""
        return self.connections.address.url

    async def ask(self, path: str, body: JsonObject) -> JsonObject:
        """Post a JSON request to etcd's ``/v3/<path>`` and return the response; logs in first."""
        if self._login is not None and not self.connections.headers:
            token = await self._login(self)
            self.connections.headers = [(b"authorization", token.encode())]
        status, response = await self.connections.post(f"/v3/{path}", body)
        if status != _HTTP_OK:
            error = map_etcd_error(self.name, status, response)
            if any(part in error.why for part in STALE_AUTH_ERRORS):
                self.connections.headers = ()
            raise error
        return response

    async def watch(self, body: JsonObject) -> EtcdStream:
        """Start an etcd watch on a dedicated connection; only closing that ends the watch."""
        connection = await self.connections.dial()
        try:
            # Without this header, a member that has lost its quorum stays silent forever.
            headers = [*self.connections.headers, (b"grpc-metadata-hasleader", b"true")]
            data = json.dumps({"create_request": body}).encode()
            status = await connection.send_request("/v3/watch", data, headers)
        except CONNECTION_ERRORS as exc:
            await connection.aclose()
            raise StateUnavailableError(self.name, why=str(exc)) from exc
        except BaseException:
            await connection.aclose()
            raise
        return EtcdStream(self.name, connection, status)

    async def aclose(self) -> None:
        """Close the idle connections to the etcd member."""
        await self.connections.aclose()

    async def seats(self) -> list[MemberInfo]:
        """List the etcd cluster's members, voters and learners, as this member knows them."""
        response = await self.ask("cluster/member/list", {})
        return [_parse_etcd_member(row) for row in response.get("members", ())]

    async def get_etcd_status(self) -> MemberStatus:
        response = await self.ask("maintenance/status", {})
        header = response.get("header", {})
        return MemberStatus(
            int(header.get("member_id", 0)),
            int(response.get("leader", 0)),
            str(response.get("version", "")),
            bool(response.get("isLearner", False)),
            int(response.get("dbSize", 0)),
            int(response.get("dbSizeInUse", 0)),
            int(header.get("revision", 0)),
        )

    async def add_learner(self, peer_url: str) -> int:
        """Add a learner to the etcd cluster and return its member id.

        A new voter would count before it is running, and so stall a single-member cluster.
        """
        response = await self._change_membership("add", {"peerURLs": [peer_url], "isLearner": True})
        return int(response["member"]["ID"])

    async def promote(self, id: int) -> None:
        """Promote a learner to voter; raise VoterRefusedError if it has not caught up."""
        await self._change_membership("promote", {"ID": str(id)})

    async def update_peer_url(self, id: int, peer_url: str) -> None:
        await self._change_membership("update", {"ID": str(id), "peerURLs": [peer_url]})

    async def remove(self, id: int) -> None:
        """Remove member *id* from the etcd cluster."""
        await self._change_membership("remove", {"ID": str(id)})

    async def _change_membership(self, action: str, body: JsonObject) -> JsonObject:
        """Request a membership change; raise StateUnknownError if etcd does not respond.

        etcd sets no deadline itself, and Raft silently drops a change that follows another closely.
        """
        with trio.move_on_after(MEMBERSHIP_TIMEOUT_SECONDS):
            return await self.ask(f"cluster/member/{action}", body)
        raise StateUnknownError(self.name, why=f"etcd member {action} timed out")

    async def list_etcd_alarms(self) -> list[Alarm]:
        response = await self.ask("maintenance/alarm", {"action": "GET"})
        return [
            Alarm(int(row.get("memberID", 0)), str(row.get("alarm", "NONE")))
            for row in response.get("alarms", ())
        ]

    async def disarm_etcd_alarm(self, alarm: Alarm) -> None:
        body = {"action": "DEACTIVATE", "memberID": str(alarm.member), "alarm": alarm.kind}
        await self.ask("maintenance/alarm", body)

    async def compact(self, revision: int) -> None:
        """Discard etcd's key history before *revision*."""
        await self.ask("kv/compaction", {"revision": str(revision), "physical": True})

    async def defragment(self) -> None:
        """Return etcd's free space to the file system; the member is unresponsive meanwhile."""
        await self.ask("maintenance/defragment", {})


class EtcdStream:
    """A streaming etcd response, with one JSON object per line."""

    def __init__(self, name: str, connection: EtcdConnection, status: int) -> None:
        self.name = name
        self._status = status
        self._connection = connection
        self._buffer = bytearray()
        self._searched = 0

    async def next(self) -> JsonObject:
        """Return the next streamed result; raise a StateError if the stream ends or fails."""
        while (end := self._buffer.find(b"\n", self._searched)) < 0:
            self._searched = len(self._buffer)
            try:
                part = await self._connection.receive()
            except CONNECTION_ERRORS as exc:
                raise StateUnavailableError(self.name, why=str(exc)) from exc
            if not part:
                raise StateUnavailableError(self.name, why="etcd ended the watch")
            self._buffer += part
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        self._searched = 0
        try:
            found = parse_response(self.name, self._status, line)
        except StateUnknownError as exc:
            # A watch changes nothing, so its outcome is never in doubt.
            raise StateUnavailableError(self.name, why=exc.why, remedy=exc.remedy) from exc
        if "error" in found:
            error = map_etcd_error(self.name, _HTTP_OK, found["error"])
            if isinstance(error, StateCompactedError):
                raise error
            raise StateUnavailableError(self.name, why=error.why)
        response: JsonObject = found["result"]
        return response

    async def aclose(self) -> None:
        await self._connection.aclose()


def _parse_etcd_member(row: JsonObject) -> MemberInfo:
    return MemberInfo(
        int(row["ID"]),
        str(row.get("name", "")),
        str((row.get("peerURLs") or [""])[0]),
        bool(row.get("isLearner", False)),
    )
