"""Checks a VM's protection from deletion, its start at boot and its start order."""

from __future__ import annotations

from novacron.errors import NovaCronError
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.promises import PlacedVm, Promise, Scene, promise_about
from novacron.vm.storage.pools import pools_of
from novacron.vm.versions import FENCE_SPEC_VERSION


class VmPromises:
    def __init__(self, host: Host, context: NodeContext) -> None:
        self._host = host
        self._own = context.own.id
        self._releases = context.hooks.peer_releases

    async def check(self, scene: Scene, vm: PlacedVm) -> list[Promise]:
        found = [self._start_order(scene, vm, name) for name in vm.spec.after]
        if vm.spec.autostart == "always":
            found.insert(0, self._autostart(scene, vm))
        if vm.spec.protect:
            found.insert(0, Promise("delete_protection", "protection from deletion"))
        return found

    def _autostart(self, scene: Scene, vm: PlacedVm) -> Promise:
        promise = Promise("autostart", "autostart", facts=f"at each boot of {vm.node_name}")
        pools = pools_of(vm.spec, self._host.inventory.images)
        if removed := pools.intersection(scene.change.removed_pools):
            return promise._replace(why=f"pool {min(removed)} is removed")
        if vm.node != self._own:
            return promise
        if absent := self._host.pools.absence_error(pools):
            return promise._replace(why=absent.what, remedy="see `novacron pool`")
        try:
            self._host.admission.capacity.check_size(vm.spec)
            self._host.hypervisor.pci.check_configured(vm.spec, "")
        except NovaCronError as exc:
            return promise._replace(why=exc.why, remedy="change the VM, or migrate it")
        return promise

    def _start_order(self, scene: Scene, vm: PlacedVm, name: str) -> Promise:
        promise, other = promise_about(scene, vm.spec, name, "start_order", "its start after")
        if other is None:
            return promise
        if other.node == vm.node:
            return promise._replace(facts=f"both are on {vm.node_name}")
        parted = f"{other.spec.name} is on {other.node_name}"
        remedy = f"migrate it: novacron vm migrate {vm.spec.name} --to {other.node_name}"
        if vm.spec.on_node_loss != "restart":
            why = f"{parted}, and only VMs with fail-over keep their order across nodes"
            return promise._replace(why=why, remedy=remedy)
        releases = self._releases.loaded
        peers = releases() if releases else ()
        if any(one.id == vm.node and one.spec_version < FENCE_SPEC_VERSION for one in peers):
            # Release 290191266.
            why = f"{parted}, and the release on {vm.node_name} keeps no order across nodes"
            return promise._replace(why=why, remedy=f"upgrade {vm.node_name}, or {remedy}")
        return promise._replace(facts=f"across nodes, as {parted}")
