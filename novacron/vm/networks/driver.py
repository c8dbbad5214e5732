"""What a kind of network does for a NIC: the host's end of it, which QEMU calls a netdev."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, ClassVar, Protocol

from novacron.record import Record
from novacron.vm.networks.bridges import Bridges
from novacron.vm.networks.messages import PortDescriptors
from novacron.vm.spec import Nic, Vm


class PortOpener(Protocol):
    async def open_port(self, vm: Vm, nic: Nic) -> PortDescriptors:
        """Create the tap of a NIC in a lan or private network, filter included. Raises VmError."""
        ...

    async def announce_trunks(self, vm: Vm) -> None:
        """Tell the switches in the tagged VLANs that *vm* now runs here. Logs a failure."""
        ...


class TapSources(Record):
    """Where a host gets its taps."""

    bridges: Bridges
    ports: PortOpener | None


class NetworkDriver(ABC):
    """Connects one NIC to its network."""

    managed: ClassVar[bool] = False
    """Whether the NIC is in a guest network, where it has a port with a filter."""

    def __init__(self, nic: Nic) -> None:
        self.nic = nic

    @property
    @abstractmethod
    def network_name(self) -> str:
        """The name by which an operator refers to the NIC's network."""

    def validate_spec(self) -> None:  # noqa: B027
        """Raise VmInvalidError if no host could connect the NIC. Pure."""

    def check_host_support(self, allowed_bridges: tuple[str, ...]) -> None:  # noqa: B027
        """Raise VmError if this host's configuration rules the NIC out."""

    def filter_options(self, netdev_id: str) -> Sequence[tuple[str, str]]:
        """Return what QEMU's command line needs besides the netdev. Such a NIC is not hot-plugged."""
        return ()

    @abstractmethod
    async def open(self, vm: Vm, sources: TapSources) -> PortDescriptors:
        """Open what the sandboxed QEMU cannot; the caller closes it. Raises VmError."""

    @abstractmethod
    def netdev_arguments(self, taps: Sequence[str], vhosts: Sequence[str]) -> dict[str, Any]:
        """Return ``netdev_add`` arguments but the id, given QEMU's names for the descriptors."""
