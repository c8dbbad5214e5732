"""The node that a machine comes to: it prepares everything, and takes the machine over when its old node
has let go of it."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Awaitable, Callable
from functools import partial

import trio

from novacron.component import JsonObject
from novacron.dwcp import guest_memory
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.errors import NativeError, NovaCronError
from novacron.orchestration.migration import forecast
from novacron.orchestration.migration.adaptation import Adaptation
from novacron.orchestration.migration.files import FileReceiver
from novacron.orchestration.migration.offer import Offer, read_offer
from novacron.orchestration.migration.preflight import Preflight
from novacron.orchestration.peers import Peers
from novacron.orchestration.tasks.queue import ENDED, Task, TaskContext, Tasks
from novacron.orchestration.tasks.record import check_done
from novacron.orchestration.vms.admission import Admission
from novacron.orchestration.vms.images import Images
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.provisioner import Provisioner
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import live_layers, migration, mirroring
from novacron.vm.qemu.features import cpu_of
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm
from novacron.vm.storage.images import image_file
from novacron.vm.storage.pools import Pools

ALONE = 20.0
"""Seconds without its old node after which a machine that has not arrived is given up."""
LOOK = 1.0
SOON = 0.015


class _Arrival:
    """One incoming migration: the source's requests and their outcomes."""

    def __init__(self, offer: Offer, files: FileReceiver, node: str, node_name: str) -> None:
        self.offer = offer
        self.files = files
        self.node = node
        self.node_name = node_name
        self.asked = {"vm.prepare": trio.Event(), "vm.take": trio.Event()}
        self.done = {"vm.prepare": trio.Event(), "vm.take": trio.Event()}
        self.answer: JsonObject = {}
        self.goes_on = False
        """Whether the guest ran when it was handed over, rather than being paused or stopped."""
        self.drained = False
        self.task = ""
        self.passage: guest_memory.Passage | None = None
        """The stream of the guest's memory, once it has begun."""
        self.images: list[str] = []
        """Ids there of images that the other node knows the blocks of. Then, those that can be read here."""

    def read_pages(self) -> int:
        """Those that were found in images."""
        return self.passage.counts().found_pages if self.passage is not None else 0


class MigrationDestination:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        power: Power,
        admission: Admission,
        tasks: Tasks,
        images: Images,
        provisioner: Provisioner,
        peers: Peers,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._tasks = tasks
        self._images = images
        self._provisioner = provisioner
        self._peers = peers
        self._checking = Preflight(inventory, pools, hypervisor, power, admission, provisioner)
        self._arrivals: dict[str, _Arrival] = {}
        tasks.handle("vm.arrive", self._arrive)
        tasks.undo("end_arrival", self._end_arrival, safe_later=True)
        peers.answer("vm.offer", self._take_offer)
        for step in ("vm.prepare", "vm.take"):
            peers.answer(step, partial(self._take_step, step))
        peers.answer("vm.found", self._tell_found)
        peers.answer("vm.withdraw", self._take_withdrawal)

    # --- What the other node asks for ------------------------------------------------------------

    async def _take_offer(self, node: str, body: JsonObject) -> JsonObject:
        """Whether the machine can come. With ``try`` nothing is done beyond that, and with ``report`` it is
        said of each part."""
        offer = read_offer(body)
        await self._end_earlier(node, offer)
        adaptation = self._fit(offer)
        machine = adaptation.machine()
        checks = await self._checking.look(offer, adaptation)
        if body.get("report"):
            self._peers.stop_streams(forecast.SERVICE)
            self._peers.serve_streams(forecast.SERVICE, forecast.serve_rate)
        elif wrong := next((check.error for check in checks if check.error), None):
            raise wrong
        answer: JsonObject = {
            "checks": [check.to_wire() for check in checks],
            "disk_bytes": sum(adaptation.disk_bytes().values()),
            "missing": [image.id for image in adaptation.missing()],
            "files": [[file.pool, file.file] for file in adaptation.files()],
        }
        if body.get("try"):
            return answer
        caller = f"node:{node}"
        files = FileReceiver(
            self._peers,
            self._pools,
            self._images,
            self._tasks,
            offer,
            caller,
            partial(self._fit, offer),
        )
        arrival = _Arrival(offer, files, node, str(body.get("node_name", "")) or node[:8])
        arrival.drained = bool(body.get("drained", False))
        self._arrivals[offer.move] = arrival
        try:
            task = await self._tasks.submit(
                "vm.arrive",
                machine.name,
                {"move": offer.move, "id": machine.id},
                caller=caller,
                holds=[machine.id],
            )
        except NovaCronError:
            del self._arrivals[offer.move]
            await files.end()
            raise
        arrival.task = task.id
        return answer

    async def _end_earlier(self, node: str, offer: Offer) -> None:
        """A node that offers a machine again has given up its last attempt, and could not say so."""
        for arrival in list(self._arrivals.values()):
            if (arrival.node, arrival.offer.machine.id) == (node, offer.machine.id):
                await self._withdraw(arrival)

    async def _withdraw(self, arrival: _Arrival) -> None:
        if self._tasks.view(arrival.task)["state"] not in ENDED:
            with contextlib.suppress(VmConflictError):
                await self._tasks.cancel(arrival.task)

    async def _take_step(self, step: str, node: str, body: JsonObject) -> JsonObject:
        arrival = self._arrivals.get(str(body["move"]))
        if arrival is None or arrival.node != node:
            if step == "vm.take" and self._has_arrived(body):
                return {}
            raise VmNotFoundError("the machine is not expected here any more")
        arrival.goes_on = bool(body.get("goes_on", False))
        if step == "vm.prepare":
            arrival.images = [str(id) for id in body.get("images", ())][: guest_memory.MOST_IMAGES]
        arrival.asked[step].set()
        task = await _first(arrival.done[step].wait, partial(self._tasks.ended, arrival.task))
        if not arrival.done[step].is_set():
            assert isinstance(task, Task)
            check_done(task)
        return arrival.answer

    async def _tell_found(self, node: str, body: JsonObject) -> JsonObject:
        """How many pages were read from images, when they are more than the other node knows of."""
        arrival = self._arrivals.get(str(body["move"]))
        if arrival is None or arrival.node != node:
            raise VmNotFoundError("the machine is not expected here any more")
        with trio.move_on_after(LOOK):
            while arrival.read_pages() <= int(body["read"]):  # noqa: ASYNC110 - C tells nobody
                await trio.sleep(SOON)
        return {"read": arrival.read_pages()}

    async def _take_withdrawal(self, node: str, body: JsonObject) -> JsonObject:
        """The other node wants to go on with the machine. It may where this answers that nobody took it:
        then nobody ever will."""
        arrival = self._arrivals.get(str(body["move"]))
        if arrival is not None and arrival.node == node and not self._has_arrived(body):
            await self._withdraw(arrival)
        return {"taken": self._has_arrived(body)}

    def _has_arrived(self, body: JsonObject) -> bool:
        machine = self._inventory.machines.get(str(body["id"]))
        return (
            machine is not None
            and machine.move is not None
            and (machine.move.id, machine.move.state) == (body["move"], "arrived")
        )

    def _fit(self, offer: Offer) -> Adaptation:
        return Adaptation(offer, self._inventory.images.values(), self._pools.all())

    # --- The arrival -------------------------------------------------------------------------------

    async def _arrive(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        arrival = self._arrivals.get(arguments["move"])
        if arrival is None:
            raise VmError("the machine did not arrive", why="this node was started meanwhile")
        offer = arrival.offer
        services = [f"vm.{kind}.{offer.move}" for kind in ("disk", "memory")]
        try:
            running.progress(f"waiting for {arrival.node_name}")
            await self._unless_alone(arrival, arrival.asked["vm.prepare"].wait)
            adaptation = self._fit(offer)
            machine = adaptation.machine()
            move = Move(
                id=offer.move,
                node=arrival.node,
                node_name=arrival.node_name,
                state="arriving",
                shared=tuple(sorted(adaptation.stays)),
                drained=arrival.drained,
            )
            machine = machine.model_copy(update={"move": move, "wanted": "stopped"})
            putting = self._inventory.to_record(machine)
            await running.undo_with(
                "end_arrival", putting, id=machine.id, move=move.id, running=offer.running
            )
            self._inventory.cache(machine)
            running.progress("making its disks")
            anew = tuple(disk for disk in machine.disks if disk.id not in offer.above)
            await self._provisioner.make_files(
                machine.model_copy(update={"disks": anew}), move.shared
            )
            await arrival.files.place(machine, move.shared)
            if offer.running:
                guest = await self._power.start(machine, incoming=True)
                offer.check_cpu(await cpu_of(guest, machine.cpu_model))
            else:
                guest = await self._power.open_disks(machine, incoming=True)
            nodes = {
                disk.name: f"disk-{disk.name}"
                for disk in machine.disks
                if disk.kind == "disk" and disk.pool not in move.shared
            }
            if machine.firmware == "uefi" and machine.pool not in move.shared:
                nodes["variables"] = "variables"
            images = await self._open_images(arrival.images, adaptation, guest)
            arrival.images = list(images)
            await mirroring.export(guest, nodes, list(images.values()))
            self._peers.serve_streams(services[0], partial(mirroring.serve, guest))
            self._peers.serve_streams(services[1], partial(self._take_memory, arrival, guest))
            same = [
                disk.name
                for disk in machine.disks
                if disk.kind == "disk" and (disk.image or disk.id in offer.above)
            ]
            arrival.answer = {
                "changes_only": same,
                "shared": list(move.shared),
                "images": arrival.images,
            }
            arrival.done["vm.prepare"].set()
            running.progress(f"coming from {arrival.node_name}")
            await self._unless_alone(arrival, partial(self._taken, arrival, guest))
            asked_at = trio.current_time()
            await self._take_over(arrival, machine, guest)
            arrival.answer = {"goes_on_after": max(0.0, guest.resumed_at - asked_at)}
            arrival.done["vm.take"].set()
            kept = self._inventory.machine(machine.id)
            if kept.wanted == "running" and kept.id not in self._power.guests:
                running.progress("starting it")
                await self._power.start(kept)
            result = {"id": kept.id, "name": kept.name, "from": arrival.node_name}
            await running.commit(result=result)
        finally:
            for service in services:
                self._peers.stop_streams(service)
            with trio.CancelScope(shield=True):
                await arrival.files.end()
            del self._arrivals[offer.move]

    async def _open_images(
        self, ids: list[str], adaptation: Adaptation, guest: Guest
    ) -> dict[str, str]:
        """Those of the other node's images that the waiting QEMU has open here, and what it calls them."""
        if not ids:
            return {}
        files = await live_layers.open_files(guest)
        found: dict[str, str] = {}
        for id in ids:
            if image := adaptation.image(id):
                node = files.node(self._pools.get(image.pool).place(image_file(image)))
                found |= {id: node} if node else {}
        return found

    async def _take_memory(self, arrival: _Arrival, guest: Guest, stream: ByteStream) -> None:
        async def tell_damaged(number: int, why: NativeError) -> None:
            asked = {"move": arrival.offer.move, "damaged": arrival.images[number], "why": str(why)}
            with contextlib.suppress(NovaCronError):
                await self._peers.ask(arrival.node, "vm.leaving", asked, within=ALONE)

        memory = await self._hypervisor.memory(guest.id)
        try:
            async with (
                mirroring.connections(guest, len(arrival.images)) as images,
                guest_memory.receiving(stream, memory, images, tell_damaged) as passage,
            ):
                arrival.passage = passage
                with contextlib.suppress(VmError):
                    # Where this fails the arrival learns of it from QEMU.
                    await migration.receive(guest, passage.fileno())
                    passage.given()
                    await migration.until_done(guest)
        finally:
            os.close(memory)

    async def _taken(self, arrival: _Arrival, guest: Guest) -> None:
        await _first(arrival.asked["vm.take"].wait, guest.ended.wait)
        if guest.ended.is_set():
            why = await trio.to_thread.run_sync(self._hypervisor.failure, guest.id)
            raise VmError(f"the QEMU that waited for {guest.name} ended", why=why)

    async def _unless_alone(self, arrival: _Arrival, wait: Callable[[], Awaitable[object]]) -> None:
        """Wait, but not for a node that is gone, or has given the move up and could not say so."""
        why = f"there was no answer from {arrival.node_name} for {ALONE:g} s"

        async def alone() -> None:
            nonlocal why
            until = trio.current_time() + ALONE
            while trio.current_time() < until:
                await trio.sleep(LOOK)
                with trio.move_on_at(until), contextlib.suppress(NovaCronError):
                    asked = {"move": arrival.offer.move}
                    if not (await self._peers.ask(arrival.node, "vm.leaving", asked))["under_way"]:
                        why = f"{arrival.node_name} gave the move up"
                        return
                    until = trio.current_time() + ALONE

        waited = trio.Event()

        async def run() -> None:
            await wait()
            waited.set()

        await _first(run, alone)
        if not waited.is_set():
            raise VmError(f"{arrival.offer.machine.name} did not arrive", why=why)

    async def _take_over(self, arrival: _Arrival, machine: Vm, guest: Guest) -> None:
        """From the record on the machine is this node's, whatever happens."""
        await mirroring.close_exports(guest)
        if arrival.offer.running:
            await migration.until_done(guest)
        wanted = arrival.offer.machine.wanted
        move = machine.move
        assert move is not None
        arrived = {"wanted": wanted, "move": move.model_copy(update={"state": "arrived"})}
        machine = machine.with_hardware(self._fit(arrival.offer).next_hardware(machine))
        if arrival.goes_on:
            # A node that dies behind the record lets the guest go on when it is back.
            await trio.to_thread.run_sync((guest.directory / live_layers.MARK).touch)
        await self._inventory.save(machine.model_copy(update=arrived))
        await self._go_on(guest, running=arrival.offer.running)

    async def _go_on(self, guest: Guest, *, running: bool) -> None:
        if running:
            await live_layers.let_go(guest)
            await migration.announce(guest)
            await guest.learn_disks()
            if not (await guest.execute("query-status"))["running"]:
                await guest.pause()
        else:
            await guest.end()
            await guest.settled.wait()

    async def _end_arrival(self, id: str, move: str, running: bool) -> None:
        """Take back what has not arrived; what has is seen through."""
        machine = self._inventory.machines.get(id)
        if machine is None or machine.move is None or machine.move.id != move:
            return
        guest = self._power.guests.get(id)
        if machine.move.state == "arrived":
            if guest is not None:
                await guest.reached(live_layers.SLOW)
                await self._go_on(guest, running=running)
            return
        await self._provisioner.remove_files(machine, machine.move.shared)
        await self._inventory.drop(id)


async def _first(*waits: Callable[[], Awaitable[object]]) -> object:
    """The outcome of the call that returns first; the others are given up."""
    found: list[object] = []
    async with trio.open_nursery() as nursery:

        async def run(wait: Callable[[], Awaitable[object]]) -> None:
            found.append(await wait())
            nursery.cancel_scope.cancel()

        for wait in waits:
            nursery.start_soon(run, wait)
    return found[0]
