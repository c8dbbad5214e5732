"""Boots one copy for a test, on its holder.

The VM has a new id and no record, so nothing lists, restarts, replicates or backs it up.
"""

from __future__ import annotations

import contextlib
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.networks.local_nics import OPENING_SECONDS, LocalNics
from novacron.orchestration.sites.recovery.inspection import Inspector, TrialStep
from novacron.orchestration.sites.recovery.installation import Unpacker
from novacron.orchestration.sites.recovery.steps import NodeSteps
from novacron.orchestration.vms.autostart import is_guest_ready
from novacron.pacing import stalls
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import UndoStep
from novacron.units import VmId
from novacron.vm.errors import VmError
from novacron.vm.live import disk_setup
from novacron.vm.networks.drivers import driver_of
from novacron.vm.qemu import console_log
from novacron.vm.qemu.guest import Guest
from novacron.vm.settings import PolicySettings
from novacron.vm.spec import Nic, Vm

POLL_SECONDS: Final = 0.25
CONSOLE_BYTES: Final = 4096


def isolated(vm: Vm, networks: dict[str, str]) -> Vm:
    """Return *vm* with its NICs in the test's *networks*, and no other way out. Pure.

    Without anti-spoofing, guests with static addresses reach each other in any subnet.
    """
    nics = tuple(
        Nic(
            kind="private",
            network=networks[name],
            anti_spoofing=False,
            **nic.model_dump(include={"mac", "slot", "model", "receive_ring", "ipv4", "ipv6"}),
        )
        for nic in vm.nics
        if (name := driver_of(nic).network_name) in networks
    )
    # Its rules name the real VMs and networks.
    ready = vm.ready if nics and vm.ready.startswith("tcp:") else "agent"
    changes = {"nics": nics, "pci_devices": (), "firewall": None, "ready": ready}
    return Vm.model_validate(vm.model_dump(exclude=set(PolicySettings.__annotations__)) | changes)


class ReleaseTestNics(UndoStep):
    KIND = "release_test_nics"
    id: VmId


class TrialBoots:
    def __init__(
        self,
        host: Host,
        steps: NodeSteps,
        inspector: Inspector,
        unpacker: Unpacker,
        nics: LocalNics,
    ) -> None:
        self._host, self._steps, self._inspector = host, steps, inspector
        self._unpacker, self._nics = unpacker, nics
        steps.register(TrialStep, self._run)
        host.tasks.register_undo(ReleaseTestNics, self._release_nics, safe_later=True)

    async def _run(self, task: TaskContext, step: TrialStep) -> None:
        host, source = self._host, await self._inspector.source(step.key, step.round, step.maps)

        async def fit(vm: Vm) -> Vm:
            vm = isolated(source.adapt(vm).vm, step.networks)
            return await host.power.make_bootable(await self._unpacker.reserve_nics(vm, []))

        await task.record_undo(ReleaseTestNics(id=step.vm))
        async with source.stored.reading(step.round):  # It must not expire meanwhile.
            # A boot reads little of a disk, and would not notice damage.
            task.progress("verifying the copy")
            await source.stored.verify(step.round)
            (vm, images), files = await self._unpacker.unpack(
                task, source, step.round, step.vm, fit
            )
        await host.admission.admit(vm, Purpose.IMPORT, runs=True, trial=True)
        with host.admission.reserving(vm):
            began = trio.current_time()
            guest = await host.hypervisor.start(vm, {image.id: image for image in images})
            task.progress("waiting for the guest")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(guest.supervise)
                nursery.start_soon(self._keep_ports, vm)
                why = await self._wait_for_answer(vm, guest, step.timeout_seconds)
                seconds = round(trio.current_time() - began, 1)
                # It runs on, because the VMs that start after it may need it.
                await self._steps.pause(task, step, {"why": why, "seconds": seconds})
                nursery.cancel_scope.cancel()
            await self._unpacker.remove(files)
        await self._unpacker.release_nics(vm.id)
        await task.commit()

    async def _release_nics(self, undo: ReleaseTestNics) -> None:
        """They keep the test's networks from being removed. Without a quorum they expire."""
        with contextlib.suppress(NovaCronError):
            await self._unpacker.release_nics(undo.id)

    async def _keep_ports(self, vm: Vm) -> None:
        """The port of a NIC without a record would be taken away."""
        try:
            while True:
                for nic in vm.nics:
                    self._nics.add_opening(vm, nic)
                await trio.sleep(OPENING_SECONDS / 4)
        finally:
            for nic in vm.nics:
                self._nics.drop_opening(nic)

    async def _wait_for_answer(self, vm: Vm, guest: Guest, timeout_seconds: float) -> str:
        """Return why the guest did not answer, or an empty string."""
        hypervisor, power = self._host.hypervisor, self._host.power
        try:
            # Not within the guest's time: cancelling it would end a QEMU that is opening Ceph.
            await disk_setup.finish_start(hypervisor, guest, vm)
        except VmError as exc:
            return str(exc)
        with stalls.move_on_after(timeout_seconds):
            while not guest.ended.is_set():
                if await is_guest_ready(vm, guest, power):
                    return ""
                await trio.sleep(POLL_SECONDS)
        awaited = "its guest agent" if vm.ready == "agent" else f"its port {vm.ready}"
        why = f"{awaited} did not answer within {timeout_seconds:g} s"
        if guest.ended.is_set():
            message = await trio.to_thread.run_sync(hypervisor.last_error, vm.id)
            why = "the guest kernel panicked" if guest.panicked else message or "the VM stopped"
        tail = await trio.to_thread.run_sync(console_log.tail, guest.directory, CONSOLE_BYTES)
        lines = tail.decode(errors="replace").strip().splitlines()
        return f"{why}; its console ends with {lines[-1][:200]!r}" if lines else why
