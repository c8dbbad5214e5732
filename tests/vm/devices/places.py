"""The buses of VMs under libvirt, and hardware whose NICs have come from there."""

from novacron.vm.devices.nic_names import Buses
from novacron.vm.devices.nic_places import FormerPlace, with_former_places
from novacron.vm.spec import NIC_SLOTS, Nic

PORTS = {(divmod(16 + number, 8),): "pcie-root-port" for number in range(14)}
"""What virt-install gives a q35 VM."""
LEGACY_BUS = ((2, 2), (0, 0))


def on_i440fx(*slots, bridges=(), display=True, **more):
    """The place behind a path of slots."""
    found = {((slot, 0),): "pci-bridge" for slot in bridges}
    buses = Buses("i440fx", found, [2] if display else [])
    return FormerPlace(buses, tuple((slot, 0) for slot in slots), **more)


def on_port(number, bridges=PORTS, **more):
    return FormerPlace(Buses("q35", bridges), (divmod(15 + number, 8), (0, 0)), **more)


def nics(count, **more):
    return tuple(
        Nic(mac=f"52:54:00:00:00:{slot:02x}", slot=slot, **more) for slot in NIC_SLOTS[:count]
    )


def placed(vm, places, **more):
    """*vm* with a NIC for each of *places*."""
    return with_former_places(vm.model_copy(update={"nics": nics(len(places), **more)}), places)
