"""The network drivers, one for each kind of NIC."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.networks.bridges import check_bridge
from novacron.vm.networks.driver import NetworkDriver, TapSources
from novacron.vm.networks.isolation import IsolatedDriver
from novacron.vm.networks.messages import PortDescriptors
from novacron.vm.spec import Hardware, Nic, Vm

USER_NETWORK = "user"
USER_ADDRESS = "10.0.2.15"  # what QEMU gives every guest in it


class UserDriver(NetworkDriver):
    """QEMU's own NAT, which needs no privileges and connects the VM to no other."""

    @property
    def network_name(self) -> str:
        return USER_NETWORK

    async def open(self, vm: Vm, sources: TapSources) -> PortDescriptors:
        return PortDescriptors((), ())

    def netdev_arguments(self, taps: Sequence[str], vhosts: Sequence[str]) -> dict[str, Any]:
        forwards = [
            {"str": f"{port.protocol}:{port.host_address}:{port.host_port}-:{port.guest_port}"}
            for port in self.nic.publish
        ]
        return {"type": "user"} | ({"hostfwd": forwards} if forwards else {})


class _TapDriver(NetworkDriver):
    def netdev_arguments(self, taps: Sequence[str], vhosts: Sequence[str]) -> dict[str, Any]:
        plural = "s" if len(taps) > 1 else ""
        arguments: dict[str, Any] = {"type": "tap", f"fd{plural}": ":".join(taps)}
        if vhosts:
            arguments |= {"vhost": True, f"vhostfd{plural}": ":".join(vhosts)}
        return arguments


class BridgeDriver(_TapDriver):
    """An unfiltered tap on one of the bridges in ``vm.bridges``."""

    @property
    def network_name(self) -> str:
        return self.nic.bridge or ""

    def check_host_support(self, allowed_bridges: tuple[str, ...]) -> None:
        check_bridge(self.network_name, allowed_bridges)

    async def open(self, vm: Vm, sources: TapSources) -> PortDescriptors:
        # Only these get vhost-net. The NICs of earlier releases stay in QEMU's main thread.
        if self.nic.queues > 1 or self.nic.receive_ring:
            return await sources.bridges.open_queues(self.network_name, self.nic.queues)
        return PortDescriptors((await sources.bridges.open_tap(self.network_name),), ())


class LanDriver(_TapDriver):
    """A filtered port on a bridge that the hosts already have."""

    managed = True

    @property
    def network_name(self) -> str:
        return self.nic.network or ""

    def validate_spec(self) -> None:
        if not self.nic.network:
            raise VmInvalidError(
                f"the NIC {self.nic.mac} names no network", remedy="see `novacron network list`"
            )

    async def open(self, vm: Vm, sources: TapSources) -> PortDescriptors:
        if sources.ports is None:
            raise VmUnavailableError(
                f"cannot connect {vm.name} to network {self.network_name}",
                why="this node does not serve guest networks",
                remedy="see `novacron doctor`",
            )
        return await sources.ports.open_port(vm, self.nic)


class PrivateDriver(LanDriver):
    """A filtered port on a bridge of NovaCron's own, where the gateway assigns the addresses."""

    def validate_spec(self) -> None:
        super().validate_spec()
        if self.nic.static is not None:
            raise VmInvalidError(
                f"the NIC {self.nic.mac} cannot have a static configuration",
                why=f"private network {self.network_name} configures its guests by DHCP",
            )


DRIVERS: Mapping[str, type[NetworkDriver]] = {
    "user": UserDriver,
    "bridge": BridgeDriver,
    "lan": LanDriver,
    "private": PrivateDriver,
}


def driver_of(nic: Nic) -> NetworkDriver:
    return IsolatedDriver(nic) if nic.isolated else DRIVERS[nic.kind](nic)


def managed_nics(hardware: Hardware) -> list[Nic]:
    """Return the NICs in lan and private networks."""
    return [nic for nic in hardware.nics if DRIVERS[nic.kind].managed]


def with_live_settings(nic: Nic, current: Hardware) -> Nic:
    """Return an earlier state of a NIC with the *current* settings that QEMU knows nothing of."""
    for now in managed_nics(current):
        if now.id == nic.id:
            limits = ("limit_bits_per_second", "imposed_bits_per_second")
            names = ("anti_spoofing", "publish", "trunk", *limits)
            return nic.model_copy(update={name: getattr(now, name) for name in names})
    return nic
