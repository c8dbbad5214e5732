"""Stands in for the component Network: peer sessions on simulated links, without TLS and frames."""

from __future__ import annotations

import contextlib
import itertools
import logging
from functools import partial
from types import SimpleNamespace

import outcome
import trio

from novacron.component import NodeState
from novacron.config.schema import NetworkSettings
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network import session as status
from novacron.network.errors import (
    ConnectError,
    NotServingYetError,
    PeerIsSelfError,
    PeerNotServingError,
    PeerUnknownError,
    RequestFailedError,
)
from novacron.network.members import MAX_SMALL_CLUSTER, MEMBERS, Member, Members
from novacron.network.paths import Path
from novacron.network.probes import PROBE, find_witnesses, handle_probe
from novacron.protocol.codes import FEATURE_LZ4
from novacron.protocol.events import ConnectionLostError, SessionTimeoutError
from novacron.protocol.session import OVERDUE_PINGS
from novacron.security.access.policy import RULES
from tests.simulation.links import Socket

logger = logging.getLogger("novacron.network")

SETTINGS = NetworkSettings()
SYN_RETRY_SECONDS = 1.0
HANDSHAKE_ROUND_TRIPS = 3
_PEER = SimpleNamespace(features=FEATURE_LZ4, max_frame_bytes=SETTINGS.max_frame_bytes)


class Session(Socket):
    """Has what the state and the VM layer use of a ``PeerSession``."""

    IDLE_TIMEOUT_SECONDS = SETTINGS.idle_timeout
    peer = _PEER

    def __init__(self, network, host):
        super().__init__(network.links, network.process)
        self._network, self._host, self.node_id = network, host, host.id
        self._number = next(network.session_numbers)
        self._request_ids = itertools.count()
        self._waiting = {}
        self._abandoned = {}
        self._handlers = {}
        self.outcome = None
        self.protocol = SimpleNamespace(
            idle_seconds=lambda now: self.silent_seconds(),
            local=SETTINGS,
            link=SimpleNamespace(round_trip=self),
        )

    def __hash__(self):
        return self._number

    @property
    def smoothed(self):
        here, there = self.process.host, self._host
        return self.links.usual_delay(here, there) + self.links.usual_delay(there, here)

    async def request(self, method, body, *, within, label=""):
        await trio.lowlevel.checkpoint_if_cancelled()
        if self.closed_why:
            await trio.lowlevel.checkpoint()
            raise ConnectionLostError("the peer session ended", why=self.closed_why)
        assert len(body) <= _PEER.max_frame_bytes, f"{method} exceeds the frame limit"
        id, task = next(self._request_ids), trio.lowlevel.current_task()

        def abandon(_=None):
            timer.cancel()
            del self._waiting[id]
            self._abandoned[id] = label
            return trio.lowlevel.Abort.SUCCEEDED

        def time_out():
            abandon()
            _wake(task, SessionTimeoutError(f"peer request {method} timed out after {within:g} s"))

        timer = self.scheduler.call_later(within, time_out)
        self._waiting[id] = task, timer
        self.pipe.send(self.other._receive_request, id, method, body)
        response = await trio.lowlevel.wait_task_rescheduled(abandon)
        if isinstance(response, Exception):
            raise response
        return response

    async def ping(self, within):
        answered = trio.Event()
        self.pipe.send(self.other.pipe.send, answered.set)
        with trio.move_on_after(within):
            await answered.wait()
        return answered.is_set() and not self.closed_why

    def abort(self):
        self.close("this node closed the session")

    def abandoned_requests(self, label):
        return sum(one == label for one in self._abandoned.values())

    def _receive_request(self, id, method, body):
        if not self.closed_why:
            self._handlers[id] = trio.CancelScope()
            self.process.start_soon(self._serve, id, method, body, name=f"peer call {method}")

    async def _serve(self, id, method, body):
        with self._handlers[id]:
            try:
                response = await self._network.handler_of(method)(self, body)
            except _UnknownMethodError:
                response = RequestFailedError(
                    method, status.STATUS_UNKNOWN_METHOD, "no such method"
                )
            except NotServingYetError as exc:
                response = PeerNotServingError(method, status.STATUS_STARTING, exc.what)
            except NovaCronError as exc:
                response = RequestFailedError(method, status.STATUS_FAILED, exc.what)
            except Exception:
                logger.exception("a peer request handler failed")
                response = RequestFailedError(method, status.STATUS_INTERNAL, "internal error")
            if not self.closed_why:
                self.pipe.send(self.other._receive_response, id, response)
        del self._handlers[id]

    def _receive_response(self, id, response):
        self._abandoned.pop(id, None)
        if id in self._waiting:
            task, timer = self._waiting.pop(id)
            timer.cancel()
            _wake(task, response)

    def on_closed(self):
        self.outcome = self.closed_why
        self._network.remove_session(self)
        for id in list(self._waiting):
            lost = ConnectionLostError("the peer session ended", why=self.closed_why)
            self._receive_response(id, lost)
        for scope in self._handlers.values():
            scope.cancel()


class _UnknownMethodError(Exception):
    pass


def _wake(task, response):
    trio.lowlevel.reschedule(task, outcome.Value(response))


class _Registry:
    """Has what the real member list uses of a ``SessionRegistry``."""

    version = 0
    duplicate_ids = ()

    def __init__(self):
        self.sessions = {}
        self.find = self.sessions.get
        self._waiters = trio.lowlevel.ParkingLot()

    def __iter__(self):
        return iter(list(self.sessions.values()))

    def all_peers(self):
        return ()

    def sessions_with(self, node_id):
        return [self.sessions[node_id]] if node_id in self.sessions else []

    def wake(self):
        self._waiters.unpark_all()

    async def wait_changed(self):
        await self._waiters.park()


class SimulatedNetwork:
    """The network of one run of a node, which knows all hosts of the world as members."""

    available = True
    has_members = True
    rejection_reason = ""

    def __init__(self, boot):
        self.host, self.process, self._view = boot.host, boot.process, boot.view
        self._world, self.links = boot.host.world, boot.host.world.links
        self.session_numbers = itertools.count()
        self.is_witness = lambda: False
        self.is_listening = False
        self._handlers = {}
        self._registry = _Registry()
        self.session = self._registry.find
        self.members = Members(self.host.member, self._registry, self._member_relays)
        self.paths = self

    def listen(self):
        """Accept sessions from now on, and dial the other nodes, as a node dials its seeds."""
        self.is_listening = True
        self._handlers[PROBE] = partial(handle_probe, self._registry)
        self._handlers[MEMBERS] = self.members.handle_gossip
        self.process.start_soon(self.members.run)
        for host in self._world.hosts:
            if host is not self.host:
                self._learn(host.member)
                self.process.start_soon(self._dial_once, host)

    def _learn(self, member: Member):
        self.members.merge_record(member, removed=False, by_operator=False)

    async def _dial_once(self, host):
        with contextlib.suppress(ConnectError):
            await self.reach(host.id)

    async def reach(self, node):
        host = self._world.find_host(node)
        if host is self.host:
            raise PeerIsSelfError(f"{node} is this node")
        if host is None or (host.id in self.members.removed and host.id not in self._sessions):
            raise PeerUnknownError(f"node {node} is unknown")
        if host.id in self._sessions:
            await trio.lowlevel.checkpoint()
            return self._sessions[host.id]
        other = await self.dial(host, lambda: host.id in self._sessions)
        if host.id not in self._sessions:
            near, far = Session(self, host), Session(other.network, self.host)
            Socket.connect(near, far)
            self._add_session(near, host.member)
            other.network._add_session(far, self.members.own)
        return self._sessions[host.id]

    async def dial(self, host, is_connected=lambda: False):
        """Wait as long as connecting to *host* takes, and return its boot. Raises ConnectError."""
        scheduler, links = self._world.scheduler, self.links
        deadline = scheduler.now + SETTINGS.connect_timeout
        while scheduler.now < deadline:
            round_trip = links.delay(self.host, host) + links.delay(host, self.host)
            await scheduler.sleep(HANDSHAKE_ROUND_TRIPS * round_trip)
            if is_connected():
                return None
            if links.connects(self.host, host):
                if host.boot is None or not host.boot.network.is_listening:
                    raise ConnectError(f"cannot connect to {host.name}", why="connection refused")
                if host.boot.process.can_run:
                    return host.boot
            await scheduler.sleep(SYN_RETRY_SECONDS)
        raise ConnectError(f"cannot connect to {host.name}", why="timed out")

    @property
    def _sessions(self):
        return self._registry.sessions

    def _add_session(self, session, member):
        if (old := self._sessions.get(session.node_id)) is not None:
            old.close("the peer has opened a new session")
        self._sessions[session.node_id] = session
        self._learn(member)
        self._registry.wake()

    def remove_session(self, session):
        if self._sessions.get(session.node_id) is session:
            del self._sessions[session.node_id]
            self.members.note_session_end(session.node_id)
            self._registry.wake()

    def sessions(self):
        return list(self._sessions.values())

    def nodes(self):
        return self.members.describe()

    @property
    def members_version(self):
        return self.members.version

    def is_large(self):
        return self.members.count() + 1 > MAX_SMALL_CLUSTER

    def witnesses(self):
        """Return the ids of the voters that this node hears."""
        sessions = filter(None, (self.session(host.id) for host in self._world.voters.hosts))
        limit = OVERDUE_PINGS * SETTINGS.ping_interval
        return [one.node_id for one in sessions if one.silent_seconds() < limit]

    def _member_relays(self):
        return self.witnesses() if self.is_large() and not self.is_witness() else []

    async def find_witnesses(self, node_id):
        return await find_witnesses(self._registry, self.host.id, node_id)

    remove_member = Network.remove_member
    _member_file = None

    def to(self, node_id):
        """Return the one path to a node, as ``Paths`` does."""
        return [Path("first", "", "", node_id in self._sessions)]

    async def wait_for_member(self):
        await trio.lowlevel.checkpoint()

    async def wait_sessions_changed(self):
        await self._registry.wait_changed()

    def register_handler(self, method, handler):
        assert method in RULES, f"method {method} has no access rule"
        assert method not in self._handlers, f"method {method} already has a handler"
        self._handlers[method] = handler

    def remove_handler(self, method):
        self._handlers.pop(method, None)

    def handler_of(self, method):
        if method in self._handlers:
            return self._handlers[method]
        if method not in RULES:
            raise _UnknownMethodError
        self.defer_unless_ready()
        raise NotServingYetError(f"the node's component for {method} is starting or down")

    def defer_unless_ready(self):
        if self._view.state not in (NodeState.READY, NodeState.DEGRADED):
            raise NotServingYetError("the node is starting or stopping")
