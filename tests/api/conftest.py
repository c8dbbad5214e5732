from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, cast

import pytest
import trio

from novacron.api import Api
from novacron.cluster.tokens.component import ClusterTokens
from novacron.component import NodeView
from novacron.config import LoadedConfiguration
from novacron.config.component import Configuration
from novacron.config.schema import ApiSettings, NetworkSettings, SecuritySettings, Settings
from novacron.data_directory import DataDirectory
from novacron.environment import Identity
from novacron.security import Role, Security
from tests.api.dwcp_stand_in import DwcpStandIn
from tests.api.in_cluster import NetworkStandIn
from tests.api.stand_ins import (
    EnvironmentStandIn,
    IdentityStandIn,
    MonitoringStandIn,
    NamedStandIn,
    NodeStandIn,
    OrchestrationStandIn,
)
from tests.api.state_stand_in import StateStandIn


class Node:
    """A node's real security and API around stand-ins for the rest."""

    def __init__(self, directory: DataDirectory, **security: Any) -> None:
        self.directory = directory
        self.view = NodeStandIn()
        self.environment = EnvironmentStandIn()
        self.network: NetworkStandIn | None = NetworkStandIn()
        self.dwcp: DwcpStandIn | None = DwcpStandIn(directory.root / "transfers")
        self.orchestration: OrchestrationStandIn | None = OrchestrationStandIn()
        self.state: StateStandIn | None = StateStandIn()
        self.settings = ApiSettings(port=0)
        self.configuration = Configuration(LoadedConfiguration(Settings(), "d1ge57"), directory)
        self.cluster_tokens: ClusterTokens | None = None
        self.security = Security(
            cast(Identity, IdentityStandIn()),
            SecuritySettings(**security),
            NetworkSettings(),
            self.settings,
            directory,
            cast(NodeView, self.view),
        )

    def api(self, **settings: Any) -> Api:
        if settings:
            self.settings = ApiSettings(**{"port": 0} | settings)
        stand_in: Any = NamedStandIn
        api = Api(
            self.security,
            stand_in("database"),
            stand_in("cache"),
            cast(Any, self.network),
            None,
            cast(Any, self.dwcp),
            cast(Any, self.environment),
            cast(Any, IdentityStandIn()),
            self.configuration,
            self.settings,
            self.directory,
            cast(NodeView, self.view),
            cast(Any, self.orchestration),
            cast(Any, self.state),
            cast(Any, MonitoringStandIn()),
        )
        api._services = api._services._replace(cluster_tokens=self.cluster_tokens)
        return api

    async def token(self, role: Role | str) -> str:
        created = await trio.to_thread.run_sync(
            self.security.tokens.create_blocking, "for a test", role
        )
        return created.secret


@pytest.fixture
async def node(data_directory: DataDirectory) -> AsyncIterator[Node]:
    async with running(data_directory) as made:
        yield made


@asynccontextmanager
async def running(directory: DataDirectory, **security: Any) -> AsyncIterator[Node]:
    made = Node(directory, **security)
    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            await made.security.initialize(nursery)
            yield made
            await made.security.shutdown()
            nursery.cancel_scope.cancel()
