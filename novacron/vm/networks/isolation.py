"""The network of a trial's NIC, which ends inside QEMU.

The NIC is the only port of a hub, so its link is up and no frame has anywhere to go: there is no
tap, socket or NAT. A filter takes what the guest sends into a ring buffer, which costs a fixed
amount of memory however much that is, and which the node reads through the monitor.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from novacron.units import KIB
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.networks.driver import NetworkDriver, TapSources
from novacron.vm.networks.messages import PortDescriptors
from novacron.vm.spec import Nic, Vm

ISOLATED_NETWORK: Final = "isolated"
RING_BYTES: Final = 32 * KIB


def ring_id(nic: Nic) -> str:
    return f"frames{nic.number()}"


class IsolatedDriver(NetworkDriver):
    @property
    def network_name(self) -> str:
        return ISOLATED_NETWORK

    def validate_spec(self) -> None:
        if self.nic.kind != "user" or self.nic.publish or self.nic.host_loopback:
            raise VmInvalidError(
                f"the NIC {self.nic.mac} is isolated, so it has no network and no published port",
                remedy="look at a trial with `novacron vm console` or `novacron vm screen`",
            )

    async def open(self, vm: Vm, sources: TapSources) -> PortDescriptors:
        return PortDescriptors((), ())

    def netdev_arguments(self, taps: Sequence[str], vhosts: Sequence[str]) -> dict[str, Any]:
        return {"type": "hubport", "hubid": self.nic.number()}

    def filter_options(self, netdev_id: str) -> Sequence[tuple[str, str]]:
        ring = ring_id(self.nic)
        # Unlike a mirror it consumes the frames, which a hub without a second port would not.
        return [
            ("chardev", f"ringbuf,id={ring},size={RING_BYTES}"),
            ("object", f"filter-redirector,id=to-{ring},netdev={netdev_id},queue=rx,outdev={ring}"),
        ]


def check_stays_isolated(before: Vm, after: Vm, action: str) -> None:
    """Raise VmConflictError if a change could let a trial, which is its original's double, out."""
    if before.importing is None or not before.importing.trial:
        return
    sealed = {nic.id for nic in before.nics if nic.isolated}
    has_way_out = any(
        nic.id not in sealed or not nic.isolated or nic.publish or nic.host_loopback
        for nic in after.nics
        if nic not in before.nics
    )
    if has_way_out or not set(after.pci_devices) <= set(before.pci_devices):
        raise VmConflictError(
            f"cannot {action}",
            why="it is a trial, which has the addresses of its original, and so stays isolated",
            remedy="import the VM without --trial to give it a network or a PCI device",
        )
