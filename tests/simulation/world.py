"""The simulated world: hosts with real nodes, their links and voters, and the trace of a run."""

from __future__ import annotations

import contextlib
import functools
import pkgutil
from importlib import import_module

import trio

from novacron import orchestration, placement, vm
from novacron.api.operations.operation import REQUEST_MODULES
from novacron.orchestration.checks.doctor import versions
from novacron.pacing import clock
from tests.simulation import equipment, machines, seal
from tests.simulation.boots import default_configuration
from tests.simulation.clocks import CallersClock
from tests.simulation.entropy import Entropy
from tests.simulation.hosts import Host
from tests.simulation.isolation import run_in_child
from tests.simulation.links import Links
from tests.simulation.scheduler import Scheduler
from tests.simulation.threads import Threads
from tests.simulation.trace import Trace
from tests.simulation.voters import Voters

EVENTS_IN_ERROR = 40


def simulate(scenario, *, seed, nodes=3, voters=3, prepare=None, boot=True):
    """Await *scenario* with a new world in a child process, and return its picklable result.

    Args:
      voters: How many of the first hosts vote, as with ``dwcp.ass.voters``.
      prepare: Called with the world before the hosts are equipped. Its patches end with the child.
      boot: Whether the nodes are started, and ready, when *scenario* begins.

    Raises:
      SimulationError: *scenario*, a listener of the trace or a process has raised an exception.
    """
    _load_product()

    def run(child):
        world = World(child, seed)
        world.scheduler.run(world.run, scenario, nodes, voters, prepare, boot)

    name = getattr(scenario, "func", scenario).__qualname__
    return run_in_child(run, f"{name} {seed} {nodes}")


@functools.cache
def _load_product():
    """Do once what each child would otherwise repeat."""
    default_configuration()
    for name in REQUEST_MODULES:
        import_module(name)
    for package in (orchestration, placement, vm):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            import_module(module.name)


class World:
    def __init__(self, child, seed):
        self._child, self.seed, self.root = child, seed, child.root
        self._entropy = Entropy(seed)
        self.random = self._entropy.stream
        self.scheduler = Scheduler(self.random("scheduler"), self.fail)
        self.strike = self.scheduler.strike
        self.trace = Trace(self.scheduler, self.root)
        self.threads = Threads(self.scheduler, self.random("threads"))
        self.links = Links(self)
        self.hosts = []
        self.vm_settings, self.orchestration_settings = {}, {}
        """Keys of those two sections of the configuration, for each node that starts from now on."""
        self.patches = contextlib.ExitStack()
        """For context managers that last as long as the world; it is never closed."""

    @property
    def now(self):
        """The simulated seconds since the start, which is also ``trio.current_time()``."""
        return self.scheduler.now

    def find_host(self, reference):
        return next((one for one in self.hosts if reference in (one.name, one.id)), None)

    def host(self, reference):
        """Return the host with that name or node id."""
        host = self.find_host(reference)
        assert host is not None, f"there is no host {reference}"
        return host

    def finish(self, result):
        """End the run at once, from any task or callback, and let ``simulate`` return *result*."""
        self._child.finish(result)

    def fail(self, error):
        """End the run at once, and let ``simulate`` raise a SimulationError about *error*."""
        story = self.trace.tail(EVENTS_IN_ERROR)
        self._child.fail(error, f"seed {self.seed} has failed at {self.now:.3f} s, after\n{story}")

    async def start_nodes(self):
        """Power on every host, start its node, and wait until all are ready and have the state."""
        for host in self.hosts:
            host.power_on()
            host.start_node_soon()
        for host in self.hosts:
            boot = await host.start_node()
            collections = await boot.call(boot.parts.context.cluster.start)
            await boot.call(collections.synchronized.wait)

    async def run(self, scenario, nodes, voters, prepare, boot):
        self._entropy.install()
        self.threads.install()
        seal.install(self.fail)
        self.trace.capture_logs()
        versions.code_fingerprint = lambda directory: ""  # It reads the times of all source files.
        self.patches.enter_context(clock.replaced(CallersClock(self.scheduler)))
        self.hosts += [Host(self, number + 1) for number in range(nodes)]
        self.voters = Voters(self, self.hosts[:voters])
        if prepare is not None:
            prepare(self)
        equipment.equip_world(self)
        machines.install(self)
        for host in self.hosts:
            equipment.equip_host(host)
            host.power_on()
        if boot:
            with trio.fail_after(120):
                await self.start_nodes()
        self.finish(await scenario(self))
