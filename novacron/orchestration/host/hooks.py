"""Every call that goes up, from the host or a feature to a feature that builds on it.

A feature fills its hooks in its component's constructor. Each caller decides what it does when
that component is down. The imports of features here are for the type checker only.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron.orchestration.failover.takeovers import Takeovers
    from novacron.orchestration.feature import Feature, Services
    from novacron.orchestration.fence.wiring import FenceServices
    from novacron.orchestration.networks.wiring import NetworkServices
    from novacron.orchestration.nodes.wiring import NodeServices
    from novacron.orchestration.replication.service import Replication
    from novacron.orchestration.vms.trash.store import TrashStore
    from novacron.vm.spec import Vm

T = TypeVar("T")


class Hook(Generic[T]):
    """An object of the component *name*."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._feature: Feature[Any] | None = None
        self._select: Callable[[Any], T]

    def provide(self, feature: Feature[Services], select: Callable[[Services], T]) -> None:
        self._feature, self._select = feature, select

    @property
    def is_up(self) -> bool:
        """Whether the component has started; without records it may not be loaded yet."""
        return self._feature is not None and self._feature.available

    @property
    def loaded(self) -> T | None:
        """The object, unless its component has not loaded since the records were opened."""
        services = self._feature.loaded if self._feature is not None else None
        return None if services is None else self._select(services)

    async def get(self) -> T:
        """Return the object, after READY and loading it if necessary. Raises VmUnavailableError."""
        if self._feature is None:
            raise self.unavailable_error()
        await self._feature.orchestration.wait_open()
        return self._select(await self._feature.load())

    def require(self) -> T:
        """Return the object without waiting. Raises VmUnavailableError if it is not loaded."""
        if (found := self.loaded) is None:
            raise self.unavailable_error()
        return found

    def unavailable_error(self) -> VmUnavailableError:
        if self._feature is None:
            return VmUnavailableError(f"this node has no component {self._name}")
        return self._feature.unavailable_error()


class Hooks:
    def __init__(self) -> None:
        self.running_vms: Callable[[], Sequence[Vm]] = tuple
        """From admission to power, which asks admission before each start."""
        self.trash: Hook[TrashStore] = Hook("vms")
        """Counts what the trash could free in a full pool."""
        self.fence: Hook[FenceServices] = Hook("fence")
        """Decides whether a VM may run and change here; see :class:`.fence.Fence`."""
        self.nodes: Hook[NodeServices] = Hook("nodes")
        """Keeps VM names unique in the cluster, and asks other nodes for their VMs."""
        self.networks: Hook[NetworkServices] = Hook("guest_networks")
        """Reserves, admits and connects NICs; see :mod:`.guest_networks`."""
        self.replication: Hook[Replication] = Hook("replication")
        """Interrupts a VM's replication for a task, or when the VM has gone to another node."""
        self.takeovers: Hook[Takeovers] = Hook("failover")
        """Takes over the VMs of a node that the fence has found lost."""
