"""Real nodes for the tests of the API: one on its own, or two that form a cluster."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import httpx
import trio

from novacron.api import Api
from novacron.boot.registry import construct
from novacron.cluster.state.component import StateComponent
from novacron.cluster.tokens.component import ClusterTokens
from novacron.component import NodeView
from novacron.config.schema import ApiSettings
from novacron.environment import Environment, Identity
from novacron.network import Network
from novacron.network.errors import ConnectError
from novacron.network.session import PeerSession
from novacron.protocol.events import ConnectionLostError
from novacron.security import Role, Security
from tests.api import vm_layer
from tests.real_node import RealNode, running_node
from tests.security.issuing import OutsideAuthority, key_pem, pem, write_private
from tests.waiting import DEADLINE, until

DEADLINE_SECONDS = 2 * DEADLINE
NO_RATE_LIMIT = {"rate_limit": 1e6, "rate_burst": 10**6}


class Node:
    """A running node, with shortcuts to the components that the tests of the API use."""

    def __init__(self, real: RealNode) -> None:
        self.real = real
        self.view, self.directory = real.view, real.directory
        self.security, self.environment = real[Security], real[Environment]
        self.id, self.name = real[Identity].node_id, real[Identity].node_name
        self.settings = real.settings.api
        self.cluster_tokens: ClusterTokens | None = None
        self.injected: dict[type, Any] = {
            **{type(one): one for one in (real.loaded, real.directory)},
            **{type(one.component): one.component for one in real.engine.runtime.units.values()},
            NodeView: real.view,
        }
        """What :meth:`api` injects. A test sets a component to None to run without it."""
        del self.injected[Api]

    def api(self, **settings: Any) -> Api:
        """Construct one more API over this node's components, for a test to start and stop."""
        self.settings = ApiSettings(**{"port": 0} | NO_RATE_LIMIT | settings)
        [definition] = construct([Api], self.injected | {ApiSettings: self.settings})
        api = definition.component
        assert isinstance(api, Api)
        api._services = api._services._replace(cluster_tokens=self.cluster_tokens)
        return api

    async def token(self, role: Role | str) -> str:
        created = await trio.to_thread.run_sync(
            self.security.tokens.create_blocking, "for a test", role
        )
        return created.secret

    def client(self, token: str = "") -> httpx.AsyncClient:
        """Return a client of the node's listener with *token*, by default the admin token."""
        return httpx.AsyncClient(
            base_url=f"{self.real.url}/api/v1",
            headers={"authorization": f"Bearer {token or self.real.admin_token}"},
            timeout=DEADLINE,
            trust_env=False,
            verify=False,  # Plain HTTP, and loading the host's CAs takes longer than a boot.
        )

    async def get(self, path: str) -> Any:
        """Read *path* as the administrator."""
        async with self.client() as client:
            response = await client.get(path)
        assert response.is_success, response.text
        return response.json()


@asynccontextmanager
async def running(root: Path, settings: Mapping[str, Any] | None = None) -> AsyncIterator[Node]:
    given = {
        **{f"api.{key}": value for key, value in NO_RATE_LIMIT.items()},
        "system.name": "one",
        "system.log_file": False,
        "vm.accelerator": "tcg",
        "vm.reserved_disk_bytes": 0,
        "dwcp.ass.voters": 1,  # Otherwise the state would move into etcd in the middle of a test.
        **(settings or {}),
    }
    with trio.fail_after(DEADLINE_SECONDS), vm_layer.host_untouched():
        async with running_node(root, given) as real:
            _dial_members_only(real[Network])
            yield Node(real)


def _dial_members_only(network: Network) -> None:
    """A node dials an unknown node's name as a host name, and tests invent such names."""
    reach = network.reach

    async def reach_member(node: str) -> PeerSession:
        if not any(node in (one["name"], one["node_id"]) for one in network.nodes()):
            raise ConnectError(f"cannot connect to {node}", why="it is no node of this test")
        return await reach(node)

    network.reach = reach_member


class Link:
    """Fails the requests between nodes while it is ``broken``; their sessions stay open.

    It breaks where :attr:`cut` says, as (method, "request" or "answer"), until :meth:`mend`.
    :attr:`passing` is called with each such place.
    """

    def __init__(self) -> None:
        self.passing: Callable[[str, str], None] = lambda *place: None
        self.mend()

    def mend(self) -> None:
        self.cut: tuple[str, str] | None = None
        self.broken = False
        self.broke = trio.Event()

    def _pass(self, *place: str) -> None:
        self.passing(*place)
        if self.cut == place:
            self.broken = True
            self.broke.set()
        if self.broken:
            raise ConnectionLostError("no answer", why="the link is broken")

    @contextmanager
    def installed(self) -> Iterator[None]:
        send = PeerSession.request

        async def request(session: PeerSession, method: str, body: bytes, **options: Any) -> Any:
            await trio.lowlevel.checkpoint()
            self._pass(method, "request")
            response = await send(session, method, body, **options)
            self._pass(method, "answer")
            return response

        with patch.object(PeerSession, "request", request):
            yield


class Pair:
    """Two nodes with a session between them. Node a is the only voter."""

    def __init__(self, link: Link, a: Node, b: Node) -> None:
        self.link, self.a, self.b = link, a, b


@asynccontextmanager
async def paired(root: Path, settings: Mapping[str, Any] | None = None) -> AsyncIterator[Pair]:
    authority, link = OutsideAuthority(), Link()
    write_private(root / "ca.pem", pem(authority.certificate))

    def member(name: str, **own: Any) -> Any:
        id = str(uuid.uuid4())
        certificate, key = authority.issue([f"urn:novacron:node:{id}"])
        identity = {
            "system.name": name,
            "system.node_id": id,
            "boot.stop.drain": 0.2,  # Or each stop waits seconds for the peer's long polls.
            "security.ca_certificate": str(root / "ca.pem"),
            "security.certificate": str(write_private(root / f"{name}.pem", pem(certificate))),
            "security.private_key": f"file:{write_private(root / f'{name}.key', key_pem(key))}",
        }
        return running(root / name, {**identity, **own, **(settings or {})})

    async with AsyncExitStack() as stack:
        stack.enter_context(link.installed())
        a = await stack.enter_async_context(member("a", **{"dwcp.ass.founder": True}))
        seeds = {"network.seeds": [a.real.addresses["peer"]]}
        b = await stack.enter_async_context(member("b", **seeds))
        stack.callback(link.mend)
        for node in (a, b):
            # A peer's name arrives by gossip, after its session.
            listed = node.real[Network].nodes
            await until(lambda listed=listed: {one["name"] for one in listed()} == {"a", "b"})
            await (await node.real[StateComponent].collections()).synchronized.wait()
        # Until it has a's list of voters, b may have synchronized with only a state of its own.
        voters = (await b.real[StateComponent].service()).voter_list
        await until(lambda: voters.current is not None and a.id in voters.current.nodes)
        yield Pair(link, a, b)
