"""Steps that add and remove NICs. A VM has at most one in each of the two networks."""

from __future__ import annotations

from tests.model.life.model import BACKEND, USER, Nic, Vm
from tests.model.life.operators import Operator, refused_for, step
from tests.model.life.vm_steps import in_backend, send_rounds


@step
def add_nic(operator: Operator, vm: Vm) -> None:
    """In the network that it is not in yet. The NIC takes the lowest free name."""
    network = BACKEND if vm.nic.network == USER else USER
    request = in_backend(operator) if network == BACKEND else {"network": USER}
    operator.change(vm, "vm.nic.add", "POST vms/{}/nics", request)
    name = "net1" if vm.nic.name == "net0" else "net0"
    vm.second_nic = Nic(network, is_closed=vm.nic.is_closed, name=name)
    send_rounds(operator, vm)


@step
def remove_nic(operator: Operator, vm: Vm, nic: Nic) -> None:
    """One of two. Its port must be withdrawn first, while the firewall stays with the VM."""
    reference = operator.random.choice((nic.name, nic.mac))
    with refused_for(nic.port and "it has published ports"):
        operator.change(vm, "vm.nic.remove", f"DELETE vms/{{}}/nics/{reference}")
        [vm.nic], vm.second_nic = [one for one in vm.nics if one.name != nic.name], None
        send_rounds(operator, vm)
