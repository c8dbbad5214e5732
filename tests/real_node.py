"""A whole node in the test's process: the product's own composition, boot engine and listeners."""

from __future__ import annotations

import logging
import os
import resource
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from copy import deepcopy
from pathlib import Path
from typing import Any, TypeVar, overload
from unittest.mock import patch

import trio

from novacron import observe
from novacron.boot import events
from novacron.boot.checkpoint import BootState
from novacron.boot.engine import BootEngine
from novacron.boot.node_view import EngineView
from novacron.boot.registry import ComponentDefinition
from novacron.boot.undo import JournalledUndoLog
from novacron.component import Component, NodeView, Phase, Progress, UndoLog
from novacron.config import LoadedConfiguration, data_directory_for
from novacron.config.loading import load
from novacron.data_directory import DataDirectory
from novacron.files.lock import DataDirectoryLock
from novacron.log import formatters
from novacron.node import composition
from novacron.security import Security

C = TypeVar("C", bound=Component)

DEFAULT_SETTINGS: Mapping[str, Any] = {
    **dict.fromkeys(
        ("api.port", "network.port", "monitoring.port", "dwcp.amst.port", "dwcp.ass.port"), 0
    ),
    "sites.port": 0,
    "resources.enforce": "warn",
    "resources.disk_reserve_bytes": 0,  # Thousands of nodes share one disk.
    # A node's own deadlines are made for a host of its own, and would end a boot on a busy one.
    **{f"boot.deadlines.{phase}": 120 for phase in (*Phase, "total")},
    "boot.stop.cleanup": 60,
    "boot.stop.force": 60,
}
START_TIMEOUT_SECONDS = 15.0
STOP_TIMEOUT_SECONDS = 11.0
"""The engine stretches both by the tests' factor."""


class BootFailedError(Exception):
    """The node stopped before READY. ``node.view.failure`` names the component and the error."""

    def __init__(self, node: RealNode) -> None:
        super().__init__(f"the node did not become READY: {node.view.failure}")
        self.node = node


class RealNode:
    """A node's components, by class (``node[Security]``) or by name (``node["security"]``)."""

    engine: BootEngine

    def __init__(self, loaded: LoadedConfiguration) -> None:
        self.loaded = loaded
        self.settings = loaded.settings
        self.directory: DataDirectory = data_directory_for(loaded.settings)
        self.view = EngineView(os.urandom(16).hex(), os.getpid(), time.time())
        self.events: list[events.Event] = []
        """What the boot engine has published so far."""
        self.exit_code: int | None = None
        """Set once the node has stopped, whether asked to or not."""
        self._settled = trio.Event()
        self._stopped = trio.Event()

    @overload
    def __getitem__(self, key: type[C]) -> C: ...
    @overload
    def __getitem__(self, key: str) -> Any: ...
    def __getitem__(self, key: type[Component] | str) -> Any:
        return self.engine.runtime.units[key if isinstance(key, str) else key.name].component

    @property
    def addresses(self) -> dict[str, str]:
        """``host:port`` of each listener, by kind: ``rest``, ``metrics`` and so on."""
        return dict(self.view.addresses)

    @property
    def url(self) -> str:
        return f"http://{self.addresses['rest']}"

    @property
    def admin_token(self) -> str:
        return self[Security].tokens.admin_path.read_text().strip()

    async def stop(self) -> int:
        """Drain and stop the components in order, and return the exit status."""
        self.engine.request_stop("the test is over")
        return await self.wait_stopped()

    async def wait_stopped(self) -> int:
        await self._stopped.wait()
        assert self.exit_code is not None
        return self.exit_code

    def _on_event(self, event: events.Event) -> None:
        self.events.append(event)
        if isinstance(event, events.NodeReady):
            self._settled.set()

    async def _run(self) -> None:
        try:
            self.exit_code = await self.engine.run()
        finally:
            self._settled.set()
            self._stopped.set()


@asynccontextmanager
async def running_node(
    root: Path,
    settings: Mapping[str, Any] | None = None,
    *,
    components: Sequence[type[Component]] | None = None,
    values: Mapping[Any, object] | None = None,
    prepare: Callable[[Component], None] = lambda component: None,
) -> AsyncIterator[RealNode]:
    """Boot a node on the data directory *root*, yield it once READY, and then stop it in order.

    Args:
      settings: Configuration keys, as for ``--set``: ``{"api.rate_limit": 5}``.
      components: The classes to boot instead of all of them. A subclass of one of the product's
        classes is injected in its place; it may override methods, but not the constructor.
      values: Further objects to inject, by type.
      prepare: Called with each component before the boot.

    Raises:
      BootFailedError: The node halted before READY.
    """
    given = {**DEFAULT_SETTINGS, "system.data_dir": str(root), **(settings or {})}
    node = RealNode(load(overrides=given, environ={}))
    view, data = node.view, node.directory
    failure: Exception | None = None
    with ExitStack() as stack:
        stack.enter_context(_process_state_restored())
        stack.callback(DataDirectoryLock(data, view.boot_id).release)
        state = BootState(data, view.boot_id)
        stack.callback(state.close)
        view.configuration_digest = node.loaded.digest
        state.set_configuration(node.loaded.digest, node.loaded.as_dict())
        injected = {NodeView: view, Progress: view, UndoLog: JournalledUndoLog(state)}
        definitions = _construct(node, components, {**injected, **(values or {})})
        for definition in definitions:
            component = definition.component
            prepare(component)
            if component.stop_timeout >= Component.stop_timeout:
                component.stop_timeout = STOP_TIMEOUT_SECONDS
        options = composition.boot_engine_options(node.settings)
        patient = {one.name: START_TIMEOUT_SECONDS for one in definitions}
        node.engine = BootEngine(
            definitions,
            options._replace(start_timeouts={**patient, **options.start_timeouts}),
            view,
            publish=node._on_event,
            state=state,
            hard_exit=_fail_instead_of_exiting,
            data_dir=str(data.root),
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node._run)
            try:
                await node._settled.wait()
                if view.ready_seconds is None:
                    raise BootFailedError(node)
                yield node
            except Exception as exc:
                failure = exc  # Raised below: the nursery would wrap it in a group.
            finally:
                node.engine.request_stop("the test is over")
    if failure is not None:
        raise failure


def replacing(*subclasses: type[Component]) -> list[type[Component]]:
    """Return all component classes, with each of *subclasses* in place of its namesake."""
    by_name = {one.name: one for one in (*composition.component_classes(), *subclasses)}
    return list(by_name.values())


def _construct(
    node: RealNode, components: Sequence[type[Component]] | None, values: dict[Any, object]
) -> list[ComponentDefinition]:
    if components is None:
        return composition.resolve(node.loaded, node.directory, values)
    # Injection is by exact type, so a subclass is constructed as the product's class.
    product = {one.name: one for one in composition.component_classes()}
    bases = [
        base if (base := product.get(one.name)) and issubclass(one, base) else one
        for one in components
    ]
    with patch.object(composition, "component_classes", lambda: bases):
        definitions = composition.resolve(node.loaded, node.directory, values)
    for definition, base, given in zip(definitions, bases, components, strict=True):
        assert given.__init__ is base.__init__, f"{given.__name__} overrides the constructor"
        definition.component.__class__ = given
    return definitions


def _fail_instead_of_exiting(code: int) -> None:
    raise AssertionError("a component of the node ignores cancellation")


_nodes_lock = threading.Lock()
_restorers: list[Callable[[], None]] = []


@contextmanager
def _process_state_restored() -> Iterator[None]:
    """Undo what nodes change in their process, once the last of those that overlap has stopped."""
    with _nodes_lock:
        _restorers.append(_restorers[0] if _restorers else _save_process_state())
    try:
        yield
    finally:
        with _nodes_lock:
            restore = _restorers.pop()
            if not _restorers:
                restore()


def _save_process_state() -> Callable[[], None]:
    """Return a function that restores log levels, log fields, metrics and the core dump limit."""
    levels = {one: one.level for one in (logging.getLogger(), logging.getLogger("novacron"))}
    log_fields = dict(formatters._context)
    core_limit = resource.getrlimit(resource.RLIMIT_CORE)
    metrics = {family: deepcopy(family.values) for family in observe.collect()}

    def restore() -> None:
        for logger, level in levels.items():
            logger.setLevel(level)
        formatters._context.clear()
        formatters._context.update(log_fields)
        resource.setrlimit(resource.RLIMIT_CORE, core_limit)
        for family in observe.collect():
            starts_at_zero = family.kind == "counter" and not family.label_names
            family.values.clear()
            family.values.update(metrics.get(family, {(): 0.0} if starts_at_zero else {}))

    return restore
