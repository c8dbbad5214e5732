"""The one way to the cluster's records, whether or not the cluster state has started.

A standalone node starts it, and imports its code, only for a write.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, overload

import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron.cluster.collections.collection import Collection, T, VmCollection
    from novacron.cluster.collections.service import Collections
    from novacron.cluster.state.component import StateComponent
    from novacron.cluster.state.sealing.service import ClusterSecrets
    from novacron.cluster.state.service import ClusterStateService
    from novacron.orchestration.frame.assumptions import Assumptions, Trial
    from novacron.orchestration.frame.controller import Controller, Watch

RESTART_POLL_SECONDS: Final = 0.5
"""How often a subscription looks for the successor of a state service that has stopped."""

_TRIAL: Final[ContextVar[Trial | None]] = ContextVar("assumed", default=None)


@contextlib.contextmanager
def judging(trial: Trial) -> Iterator[None]:
    token = _TRIAL.set(trial)
    try:
        yield
    finally:
        trial.task = None
        _TRIAL.reset(token)


def current_trial() -> Trial | None:
    """Return the step of a sequence of dry runs that this very task is judging.

    Other tasks and threads inherit the variable, but may write, and so must see only what is.
    """
    if (trial := _TRIAL.get()) is None:
        return None
    try:
        return trial if trial.task is trio.lowlevel.current_task() else None
    except RuntimeError:
        return None


def assumed() -> Assumptions | None:
    """Return what the present dry run takes as done."""
    return None if (trial := current_trial()) is None else trial.assumptions


def is_released(id_or_name: str) -> bool:
    """Return whether the present dry run takes a name, or what a VM has reserved, as free."""
    return (taken := assumed()) is not None and id_or_name.lower() in taken.released


def assumed_networks() -> frozenset[str]:
    """Return the networks that exist only for the present dry run."""
    return frozenset(taken.new_networks if (taken := assumed()) else ())


def with_assumed(collection: Collection[T], records: Mapping[str, T]) -> Mapping[str, T]:
    """Return *records* as the present dry run takes them."""
    if (taken := assumed()) is None or not (changed := taken.records.get(collection.name)):
        return records
    return {key: one for key, one in {**records, **changed}.items() if one is not None}


class ClusterRecords:
    """Views are empty until the state starts; *state* is None on a node without that component."""

    def __init__(self, state: StateComponent | None) -> None:
        self._state = state
        self._subscribed: dict[Callable[[str], None], Collections] = {}
        self._last_service: ClusterStateService | None = None

    @property
    def service(self) -> ClusterStateService | None:
        """The state service once it has started.

        While the component restarts this is the stopped one: its records are stale, not deleted.
        """
        if self._state is not None and (running := self._state.started_service) is not None:
            self._last_service = running
        return self._last_service

    @property
    def started(self) -> Collections | None:
        """The collections, if the state has started."""
        return None if (service := self.service) is None else service.collections

    @property
    def is_in_cluster(self) -> bool:
        """Whether this node has had a peer or has used the cluster state."""
        return self._state is not None and not self._state.is_standalone

    @property
    def is_starting(self) -> bool:
        """Whether this node has records that the views do not show yet."""
        return self.service is None and self.is_in_cluster

    @property
    def is_synchronized(self) -> bool:
        """Whether the views have been compared with the cluster since the state started."""
        return (collections := self.started) is not None and collections.synchronized.is_set()

    @property
    def is_complete(self) -> bool:
        """Whether a record that the views lack does not exist, as far as this node can know."""
        return self.is_synchronized or not self.is_in_cluster

    @overload
    def view(self, collection: VmCollection[T]) -> Mapping[VmId, T]: ...
    @overload
    def view(self, collection: Collection[T]) -> Mapping[str, T]: ...
    def view(self, collection: Collection[T]) -> Mapping[Any, T]:
        """Return the records by key. They may be stale; never keep the view across ``await``."""
        collections = self.started
        return with_assumed(collection, {} if collections is None else collections.view(collection))

    async def refresh(self) -> None:
        """Fetch what a large cluster sends in batches: VMs, their names, images and reservations."""
        if (collections := self.started) is not None:
            await collections.refresh()

    def keep_current(self, seconds: float) -> None:
        """Have those records sent as they change, for *seconds*."""
        if (collections := self.started) is not None:
            collections.patience.suspend(seconds)

    def publish(
        self, collection: Collection[T], key: str, change: Callable[[T | None], T | None]
    ) -> None:
        """Like :meth:`Collections.publish`, for records that are derived again at each reload.

        It does nothing until the state has started, which is such a reload.
        """
        if (collections := self.started) is not None:
            collections.publish(collection, key, change)

    async def start(self) -> Collections:
        """Return the collections for a write, starting the state if necessary."""
        if self._state is None:
            raise VmUnavailableError(
                "the cluster's records are unavailable",
                why="the state component is not running",
                remedy="see `novacron status`",
            )
        return (await self._state.service()).collections

    async def secrets(self) -> ClusterSecrets:
        """Return what seals and opens the secrets in records, starting the state if necessary."""
        await self.start()
        return self.started_secrets

    @property
    def started_secrets(self) -> ClusterSecrets:
        """The same, for a caller that has a record, so that the state has started."""
        assert self._state is not None
        assert self._state.started_secrets is not None
        return self._state.started_secrets

    async def load(self, within: float = float("inf")) -> Collections | None:
        """Wait for the saved records, without starting the state on a standalone node."""
        if self.is_starting:
            with trio.move_on_after(within):
                await self.start()
        return self.started

    async def loaded(self, within: float) -> Collections:
        """Like :meth:`load`, for a caller that needs them. Raises StateUnavailableError."""
        if (collections := await self.load(within)) is None:
            raise StateUnavailableError(
                "cannot read the cluster's records",
                why="this node has not loaded them yet",
                remedy="try again in a moment",
            )
        return collections

    async def wait_started(self) -> ClusterStateService:
        """Wait until something else starts the state, which may never happen."""
        if (service := self.service) is not None:
            return service
        while self._state is None:
            await trio.sleep_forever()
        self._last_service = await self._state.wait_started()
        return self._last_service

    async def wait_synchronized(self) -> None:
        """Wait until the views have been compared with the cluster."""
        await self.wait_started()
        while (collections := self.started) and not collections.synchronized.is_set():
            # The state may restart first, and then has other collections.
            with trio.move_on_after(RESTART_POLL_SECONDS):
                await collections.synchronized.wait()

    async def run_with_service(
        self, work: Callable[[ClusterStateService], Awaitable[None]]
    ) -> None:
        """Run *work* once the state has started, and anew whenever its component has restarted.

        For leases and gossip, which keep the service's store: that of a stopped one is closed.
        """

        async def cancel_once_replaced(
            service: ClusterStateService, scope: trio.CancelScope
        ) -> None:
            await service.collections.stopped.wait()
            while self.service is service:  # noqa: ASYNC110 - a successor raises no event
                await trio.sleep(RESTART_POLL_SECONDS)
            scope.cancel()

        while True:
            service = await self.wait_started()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(cancel_once_replaced, service, nursery.cancel_scope)
                await work(service)
                nursery.cancel_scope.cancel()
                return

    def watch(
        self,
        collection: Collection[Any],
        keys_of: Callable[[Any], Iterable[str]] = lambda key: (key,),
    ) -> Watch:
        """Return a watch that enqueues ``keys_of(key)`` for each record that changes.

        It has everything listed when the state starts, and after each reload.
        """

        async def watch_collection(controller: Controller) -> None:
            def enqueue(key: str) -> None:
                controller.enqueue(*keys_of(key))

            await self.wait_started()
            controller.enqueue_all()
            await self.follow([(collection, enqueue)], controller.enqueue_all)

        return watch_collection

    def renew_subscription(self, collection: Collection[T], changed: Callable[[Any], None]) -> bool:
        """For an index that calls this before each use. True means that it must be built anew."""
        collections, earlier = self.started, self._subscribed.get(changed)
        if collections is None or collections is earlier:
            return False
        if earlier is not None:  # A state component that has restarted has other collections.
            earlier.unsubscribe(changed)
        self._subscribed[changed] = collections
        collections.subscribe(collection, changed)
        return True

    async def follow(
        self,
        subscriptions: Sequence[tuple[Collection[Any], Callable[[Any], None]]],
        reloaded: Callable[[], None] = lambda: None,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Call back for changes and reloads until cancelled, also across restarts of the state.

        If the state has started, this subscribes before it lets any other task run.
        """
        collections = (await self.wait_started()).collections
        while True:
            for collection, changed in subscriptions:
                collections.subscribe(collection, changed)
            collections.subscribe_reload(reloaded)
            try:
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
                await collections.stopped.wait()
            finally:
                collections.unsubscribe(reloaded)
                for _, changed in subscriptions:
                    collections.unsubscribe(changed)
            while collections.stopped.is_set():
                await trio.sleep(RESTART_POLL_SECONDS)
                collections = self.started or collections
            if collections.synchronized.is_set():
                reloaded()
