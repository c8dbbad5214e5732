"""One run of a node: the product's boot engine, state component and VM layer in a process."""

from __future__ import annotations

import functools
import os
from types import SimpleNamespace

import trio

from novacron.boot import events
from novacron.boot.engine import BootEngine
from novacron.boot.node_view import EngineView
from novacron.boot.registry import construct
from novacron.cluster.state.component import StateComponent
from novacron.component import NodeView
from novacron.config.loading import load
from novacron.config.schema import OrchestrationSettings, VmSettings
from novacron.data_directory import DataDirectory
from novacron.dwcp import Dwcp
from novacron.environment import Identity, Resources
from novacron.files.disk_reserve import DiskReserve
from novacron.network import Network
from novacron.node import composition
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import LOAD_DELAY_SECONDS, FeatureServices
from novacron.orchestration.frame.peer_access import PeerAccess
from novacron.orchestration.sites.pairing.component import SitePairing
from novacron.orchestration.vms.component import Vms
from novacron.security import Security
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.qemu_host import FEATURES, parts_of
from tests.orchestration.sites.memory_sites import MemorySites
from tests.simulation import equipment
from tests.simulation.network import SimulatedNetwork
from tests.simulation.state import SimulatedState
from tests.simulation.streams import PeerStreams, dwcp_with

COMPONENTS = [StateComponent, PeerAccess, Orchestration, *FEATURES]
EXEC_SECONDS = (0.2, 1.0)
"""From the start of the process to that of the first simulated component."""


@functools.cache
def default_configuration():
    return load(overrides={"system.data_dir": "/nonexistent"}, environ={})


class _UnpairedSites(SitePairing):
    def build(self):
        services = FeatureServices()
        services.sites, services.administration = MemorySites(), SimpleNamespace(names=list)
        return services


class _UnauditedVms(Vms):
    async def _audit_task_ends(self, key):
        """The simulated nodes have no audit log."""


_REPLACED = {StateComponent: SimulatedState, SitePairing: _UnpairedSites, Vms: _UnauditedVms}


class Boot:
    def __init__(self, host):
        self.host, self.process = host, host.new_process("node")
        self.process.boot = self
        self.view = EngineView(os.urandom(16).hex(), self.process.pid, host.clock.wall())
        self.network, self.streams = SimulatedNetwork(self), PeerStreams(self)
        self.vm_settings = {"reserved_disk_bytes": 0, **host.world.vm_settings}
        self.orchestration_settings = dict(host.world.orchestration_settings)
        self.values = {}
        """Further objects for the components' constructors, by type."""
        self.components = {}
        """By name, once they are constructed."""
        self.parts = None
        """The objects of the host and of all features by name, once all are loaded."""
        self.runs_voter = False
        self.exit_code = None
        """Set if the node has ended by itself or by a clean stop."""
        self._engine = None
        self._booted, self._loaded = trio.Event(), trio.Event()
        self.process.start(self._run)

    def __getitem__(self, key):
        """Return a component by its class or name."""
        return self.components[key if isinstance(key, str) else key.name]

    @property
    def is_ready(self):
        return self.parts is not None and self.process.is_alive

    async def wait_ready(self):
        """Wait for READY and for :attr:`parts`. Raises ProcessEndedError."""
        await self.call(self._loaded.wait)

    async def call(self, async_fn, *args):
        """Await the product's *async_fn* as a task of the node. Raises ProcessEndedError."""
        return await self.process.call(async_fn, *args)

    def request_stop(self):
        async def handle_signal():
            if self._engine is None:
                self.process.kill()
            else:
                self._engine.request_stop("SIGTERM")

        self.process.start_soon(handle_signal)

    def set_runs_voter(self, runs):
        self.runs_voter = runs
        self.host.world.links.notify()

    async def _run(self):
        world = self.host.world
        await trio.sleep(world.random("boots").uniform(*EXEC_SECONDS))
        equipment.equip_boot(self)
        definitions = self._construct()
        equipment.equip_components(self, self.components)
        self._engine = BootEngine(
            definitions,
            composition.boot_engine_options(default_configuration().settings),
            self.view,
            publish=self._on_boot_event,
            state=None,
            hard_exit=self._exit,
            data_dir=str(self.host.root),
        )
        self.network.listen()
        self.process.start_soon(self._collect_parts)
        self._exit(await self._engine.run())

    def _exit(self, code):
        self.exit_code = code
        self.process.kill()
        text = f"{self.host.name}: the node exits with status {code}"
        if failure := self.view.failure:
            text += f", because {failure['component']} has failed: {failure['what']}"
        self.host.world.trace.record("exit", text, host=self.host.name, code=code)

    def _construct(self):
        host, data = self.host, DataDirectory(self.host.root)
        settings = default_configuration().settings
        values = {type(one): one for one in (data, settings, *dict(settings).values())}
        values |= {
            VmSettings: VmSettings(**self.vm_settings),
            OrchestrationSettings: OrchestrationSettings(**self.orchestration_settings),
            NodeView: self.view,
            Identity: SimpleNamespace(node_id=host.id, node_name=host.name),
            Resources: SimpleNamespace(reserve=DiskReserve(data, 0, host.name)),
            Network: self.network,
            Dwcp: dwcp_with(self.streams),
            Security: None,
        }
        definitions = construct(COMPONENTS, values | self.values, {})
        for definition in definitions:
            component = self.components[definition.name] = definition.component
            # Injection is by exact type, so a subclass is constructed as the product's class.
            component.__class__ = _REPLACED.get(type(component), type(component))
        return definitions

    def _on_boot_event(self, event):
        if isinstance(event, events.NodeReady):
            self._booted.set()

    async def _collect_parts(self):
        await self._booted.wait()
        await trio.sleep(
            LOAD_DELAY_SECONDS
        )  # Using a feature earlier would bring its load forward.
        while True:
            try:
                services = {kind.name: await self[kind].use() for kind in FEATURES}
                break
            except VmUnavailableError:  # The component is restarted, or the node stops.
                await trio.sleep(LOAD_DELAY_SECONDS)
        self.parts = parts_of(self, services)
        self._loaded.set()
        self.host.world.trace.record("host", f"{self.host.name}: the node is ready")
