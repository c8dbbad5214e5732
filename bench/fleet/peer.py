"""A lightweight peer: what a node that is no voter sends to the voters, without the node.

Sessions, pings, gossip, the state's client and the fail-over engine are the product's. The peer
keeps no copy of the records or of other nodes' gossip, and has no sessions with other peers.
"""

from __future__ import annotations

import contextlib
import json
import random
import ssl
import time
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, cast

import trio

from bench.fleet.peer_host import PeerHost, PeerVms
from bench.harness import BenchError
from novacron.cluster.collections.collection import PREFIX
from novacron.cluster.collections.patience import Patience
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX
from novacron.cluster.state import messages
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.engine import Commit, Outcome, Ticket
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.gossip import wire
from novacron.cluster.state.gossip.core import (
    GOSSIP_INTERVAL_SECONDS,
    ZERO_VERSION,
    Delta,
    GossipReplica,
    Members,
    Message,
)
from novacron.cluster.state.gossip.exchange import ROUNDS_PER_FETCH
from novacron.cluster.state.remote import RemoteEngine
from novacron.cluster.state.store import MAX_CHANGES, Revision
from novacron.cluster.trust import messages as trust
from novacron.errors import NovaCronError
from novacron.network.fragments import Fragments
from novacron.network.members import HEARD, MEMBERS, Member
from novacron.network.session import PeerSession, RequestHandler
from novacron.network.tcp_tls import TlsDialer, TlsStream
from novacron.orchestration.fence.engine import Failover
from novacron.orchestration.frame import peer_messages
from novacron.orchestration.frame.peers import CONTINUATION_METHOD
from novacron.orchestration.host.pool_sharing import POOL_IDENTITY, POOL_PROBE
from novacron.orchestration.nodes.calls import HOST_READ, HostQuery
from novacron.parsing.address import split_address
from novacron.protocol import codes
from novacron.protocol.frames import encode_payload
from novacron.protocol.session import LocalParty
from novacron.protocol.states import Role

TIMEOUT_SECONDS = 60.0
_LEASE_POLL_SECONDS = 0.02
_RETRY_SECONDS = 1.0
_FEATURES = (
    codes.FEATURE_REQUESTS | codes.FEATURE_TRACES | codes.FEATURE_LZ4 | codes.FEATURE_STARTING
)


class Voter(NamedTuple):
    id: str
    address: str


class _Cable:
    """A stream that goes silent when it is cut, as when its host loses power."""

    def __init__(self, stream: TlsStream, is_cut: Callable[[], bool]) -> None:
        self._stream, self._is_cut = stream, is_cut

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    async def send_all(self, data: bytes) -> None:
        await self._hang_if_cut()
        await self._stream.send_all(data)

    async def receive_some(self) -> bytes:
        data = await self._stream.receive_some()
        await self._hang_if_cut()
        return data

    async def _hang_if_cut(self) -> None:
        if self._is_cut():
            await trio.sleep_forever()


class _Handlers(dict[str, RequestHandler]):
    """Counts the calls that no handler serves, so that the result shows what is not imitated."""

    def __init__(self, unserved: Counter[str]) -> None:
        self._unserved = unserved

    def get(self, method: str, default: Any = None) -> Any:
        if method not in self:
            self._unserved[method] += 1
        return super().get(method, default)


class _NotingEngine(RemoteEngine):
    """Tells a peer when each of its confirmed heartbeats was sent, from which its lease runs."""

    on_heartbeat: Callable[[float], None]

    async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
        sent_at = time.monotonic()
        outcome = await super().apply(ticket, commits)
        keys = (change.key for commit in commits for change in commit.changes)
        if any(outcome.made or ()) and any(key.startswith(HEARTBEAT_PREFIX) for key in keys):
            self.on_heartbeat(sent_at)
        return outcome


class Peer:
    """*pki* has its certificate. Like a node, it uses the first voter until that is too slow."""

    def __init__(
        self,
        host: PeerHost,
        pki: Path,
        voters: Sequence[Voter],
        members: Members,
        unserved: Counter[str],
    ) -> None:
        self.host = host
        self._pool_identity: Mapping[str, Any] = {}
        self.died_at: float | None = None
        """When its last heartbeat was sent."""
        self._voters = voters
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname = False
        self._tls.load_verify_locations(pki / "ca.pem")
        self._tls.load_cert_chain(pki / "node.pem")
        self._sessions: dict[str, PeerSession] = {}
        self.store = self._new_store()
        self._vms = PeerVms(host)
        self._engine: Failover | None = None
        self._has_records = False
        self._gossip = GossipReplica(
            host.id, time.time_ns() // 1000, random.Random(), lambda *_: None
        )
        self._gossip.set_members(members)
        self._gossip_fragments = Fragments(messages.REST)
        self._fragments = Fragments(CONTINUATION_METHOD)
        self._reports: dict[bytes, bytes] = {}
        """Encoded responses by request: a real host would spend its own CPUs on them."""
        self._work = trio.CancelScope()
        self._death: trio.Event | None = None
        member = Member(host.id, host.name, "", int(time.time()))
        self._member = encode_payload({"members": [{**member._asdict(), "seen_seconds": 0}]})
        report = messages.VoterReport(None, "", "", "it has no etcd", 0, "down", False, "")
        self._handlers = _Handlers(unserved)
        self._handlers |= {
            MEMBERS: partial(_respond, self._member),
            trust.STATE: _serve_trust_state,
            HEARD: partial(_respond, b""),
            messages.REPORT_METHOD: partial(_respond, messages.encode_voter_report(report)),
            messages.GOSSIP: self._serve_gossip,
            messages.REST: self._gossip_fragments.serve_fragment,
            CONTINUATION_METHOD: self._fragments.serve_fragment,
            HOST_READ.method: self._serve_report,
            POOL_IDENTITY.method: self._serve_pool_identity,
            POOL_PROBE.method: self._serve_pool_probe,
        }

    def _new_store(self) -> StateClient:
        patience = Patience(lambda: True)
        engines = [_NotingEngine(voter.id, self, patience) for voter in self._voters]
        for engine in engines:
            engine.on_heartbeat = self._die_if_doomed
        return StateClient(self.host.id, lambda: engines)

    @property
    def is_up(self) -> bool:
        return self._has_records and self._engine is not None and self._engine.has_lease()

    def switch_off(self) -> None:
        self._work.cancel()
        self._engine, self._has_records = None, False
        while self._sessions:
            self._sessions.popitem()[1].abort()

    async def switch_on(self, nursery: trio.Nursery, boot_seconds: float) -> None:
        await trio.sleep(boot_seconds)
        self.store, self._work = self._new_store(), trio.CancelScope()
        while len(self._sessions) < len(self._voters):
            try:
                await self.connect(nursery)
            except NovaCronError:
                await trio.sleep(_RETRY_SECONDS)
        await self.run(None, trio.TASK_STATUS_IGNORED)

    def imitate(self, status: dict[str, Any], pool_identity: Mapping[str, Any]) -> None:
        self.host.status, self._pool_identity = status, pool_identity
        self._reports.clear()

    def session(self, node_id: str) -> PeerSession | None:
        return self._sessions[node_id]

    async def reach(self, node: str) -> PeerSession:
        return self._sessions[node]

    async def connect(self, nursery: trio.Nursery) -> None:
        local = LocalParty(self.host.id, str(uuid.uuid4()), optional=_FEATURES)
        for voter in self._voters[len(self._sessions) :]:
            stream = await TlsDialer(lambda: self._tls).dial(*split_address(voter.address))
            cable = cast(TlsStream, _Cable(stream, lambda: self.died_at is not None))
            session = PeerSession(
                cable,
                Role.INITIATOR,
                local,
                voter.id,
                self._handlers,
                started_at=trio.current_time(),
            )
            await session.handshake()
            self._sessions[voter.id] = session
            nursery.start_soon(self._run_session, session)
            await session.request(MEMBERS, self._member, within=TIMEOUT_SECONDS)

    async def _run_session(self, session: PeerSession) -> None:
        outcome = await session.run()
        if self.died_at is None and session in self._sessions.values():
            raise BenchError(f"{self.host.name} lost a session: {outcome}")

    async def call(self, method: str, body: object, voter: int = 0) -> Any:
        """Make one of orchestration's calls to a voter, and return its answer."""
        session = self._sessions[self._voters[voter].id]
        first = await session.request(method, json.dumps(body).encode(), within=TIMEOUT_SECONDS)
        whole = await self._fragments.reassemble(session, first, TIMEOUT_SECONDS)
        return peer_messages.decode(whole)["answer"]

    async def publish(self) -> None:
        """Write the records of the VMs, and gossip them."""
        records = list(self.host.records())
        for start in range(0, len(records), MAX_CHANGES // 2):
            batch = records[start : start + MAX_CHANGES // 2]
            await self.store.commit((), batch, within=TIMEOUT_SECONDS)
        await self._push_gossip(self.host.vms)
        first_list = HostQuery(version="", host_number=self.host.number)
        self._encoded_report(peer_messages.encode(first_list.model_dump(exclude_none=True)))

    async def edit_vm(self) -> None:
        id, record = self.host.edit_vm()
        self._reports.clear()
        await self.store.commit((), [record], within=TIMEOUT_SECONDS)
        await self._push_gossip([id])

    async def run(self, after: Revision | None, task_status: trio.TaskStatus[None]) -> None:
        """Do a node's periodic work until :meth:`die`; the records are followed from *after*.

        Without *after*, it lists them first, as a node does.
        It has started once it has read the owners of all VMs, and holds its lease.
        """
        engine = self._engine = Failover(self.store, self.host.id, self._vms, str)
        with self._work:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._follow_records, after)
                nursery.start_soon(self._fetch_gossip)
                nursery.start_soon(engine.run)
                while not engine.has_lease():  # noqa: ASYNC110 - no event
                    await trio.sleep(_LEASE_POLL_SECONDS)
                task_status.started()

    async def die(self) -> float:
        """Fall silent after the next heartbeat, and return when that was sent."""
        self._death = trio.Event()
        await self._death.wait()
        assert self.died_at is not None
        return self.died_at

    def _die_if_doomed(self, heartbeat_sent_at: float) -> None:
        if self._death is not None:
            self.died_at = heartbeat_sent_at
            self._work.cancel()
            self._death.set()

    async def _follow_records(self, after: Revision | None) -> None:
        while after is None:
            try:
                after = (await self.store.list_patiently(PREFIX)).revision
            except StateError:
                await trio.sleep(_RETRY_SECONDS)
        self._has_records = True
        async with self.store.watch(PREFIX, after) as watch:
            while True:
                with contextlib.suppress(StateError):
                    await watch.next()

    async def _push_gossip(self, ids: Collection[str]) -> None:
        self._gossip.write(self.host.gossip(ids))
        hubs, message = self._gossip.next_push(list(self._sessions))
        for hub in hubs:
            await self._exchange(hub, message)

    async def _fetch_gossip(self) -> None:
        while True:
            await trio.sleep(ROUNDS_PER_FETCH * GOSSIP_INTERVAL_SECONDS)
            hub = random.choice(self._voters).id
            with contextlib.suppress(NovaCronError):
                if second := await self._exchange(hub, self._gossip.build_digest_message()):
                    await self._exchange(hub, second)

    async def _exchange(self, hub: str, message: Message) -> Message | None:
        session, fragments = self._sessions[hub], self._gossip_fragments
        body = fragments.split(session, self._encode_own(message))
        first = await session.request(messages.GOSSIP, body, within=TIMEOUT_SECONDS)
        whole = await fragments.reassemble(session, first, TIMEOUT_SECONDS)
        return self._gossip.handle_response(hub, self._decode_versions(whole))

    async def _serve_gossip(self, session: PeerSession, body: bytes) -> bytes:
        whole = await self._gossip_fragments.reassemble(session, body, TIMEOUT_SECONDS)
        response = self._gossip.handle_request(session.node_id, self._decode_versions(whole))
        return self._gossip_fragments.split(session, self._encode_own(response))

    def _decode_versions(self, body: bytes) -> Message:
        """Drop the records of others. Those of a new owner count as had, as long after a start."""
        message, known = wire.decode(body), self._gossip.versions_by_owner()
        new = [
            Delta(owner, version, 0, 0, ())
            for owner, version in (message.versions or {}).items()
            if known.get(owner, ZERO_VERSION) == ZERO_VERSION
        ]
        return message._replace(deltas=[*new, *(one._replace(rows=()) for one in message.deltas)])

    def _encode_own(self, message: Message) -> bytes:
        own = [one for one in message.deltas if one.owner == self.host.id]
        return wire.encode(message._replace(deltas=own))

    async def _serve_report(self, session: PeerSession, body: bytes) -> bytes:
        return self._fragments.split(session, self._encoded_report(body))

    def _encoded_report(self, request: bytes) -> bytes:
        if request not in self._reports:
            report = self.host.report(HostQuery.model_validate(peer_messages.decode(request)))
            self._reports[request] = _encode_answer(report.model_dump(exclude_none=True))
        return self._reports[request]

    async def _serve_pool_identity(self, session: PeerSession, body: bytes) -> bytes:
        return _encode_answer(self._pool_identity)

    async def _serve_pool_probe(self, session: PeerSession, body: bytes) -> bytes:
        return _encode_answer({"pools": [peer_messages.decode(body)["pool"]]})


async def _respond(response: bytes, session: PeerSession, body: bytes) -> bytes:
    return response


async def _serve_trust_state(session: PeerSession, body: bytes) -> bytes:
    return trust.encode_trust_message(trust.unpack(trust.State, body)._replace(issues=False))


def _encode_answer(answer: Mapping[str, Any]) -> bytes:
    return peer_messages.encode({"answer": answer}, lz4=True)
