"""The node that a machine leaves. It lets go durably before the other one takes over: from there on the
machine runs here again only if that node says that it never will there."""

from __future__ import annotations

import contextlib
import time
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import trio

from novacron.component import JsonObject
from novacron.database.host_records import Remove
from novacron.dwcp import guest_memory
from novacron.dwcp.pba.flows import MoveFlow
from novacron.environment.machine import Machine as Host
from novacron.environment.probes.hardware import memory as ask_memory
from novacron.errors import NovaCronError
from novacron.orchestration.migration import metrics, promises
from novacron.orchestration.migration.dry_run import foresee, load_of
from novacron.orchestration.migration.files import check_files, read_kept, send_image, send_kept
from novacron.orchestration.migration.forecast import Load
from novacron.orchestration.migration.offer import KeptFile, Offer
from novacron.orchestration.peers import Node, Peers, short_window
from novacron.orchestration.requests import MigrateVm
from novacron.orchestration.tasks.progress import RoundsPace
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.vms.admission import Admission
from novacron.orchestration.vms.inventory import Inventory, images_of
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.provisioner import Provisioner
from novacron.vm.errors import VmError, VmUnresponsiveError
from novacron.vm.hypervisor import START_DEADLINE, Hypervisor
from novacron.vm.live import live_layers, migration, mirroring
from novacron.vm.live.migration import Rounds, Terms
from novacron.vm.live.mirroring import Mirror
from novacron.vm.qemu import command_line
from novacron.vm.qemu.allowances import scaled_seconds
from novacron.vm.qemu.features import cpu_of
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm, new_id
from novacron.vm.storage import image_index
from novacron.vm.storage.images import image_file, index_file
from novacron.vm.storage.layers import backing_name
from novacron.vm.storage.pools import Pools

SHUT_DOWN = 120.0
"""Seconds that a guest has to shut down before it moves offline; more for a large one."""
PREPARE_SECONDS = 3600.0
"""For the destination to create disks and start QEMU. It has deadlines of its own, and is asked each second
whether it is still there."""
CACHE_SHARE = 0.5
"""The share of free memory that may cache sent pages, so that changes travel as differences."""
LOST = 20.0
"""Seconds without an answer of the other node after which a machine stays here."""
LOOK = 1.0
ASK_AGAIN = 2.0
"""Seconds between two questions to a node that may have the machine."""


class MigrationSource:
    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        power: Power,
        tasks: Tasks,
        provisioner: Provisioner,
        admission: Admission,
        peers: Peers,
        node_name: str,
    ) -> None:
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._power = power
        self._tasks = tasks
        self._provisioner = provisioner
        self._admission = admission
        self._peers = peers
        self._node_name = node_name
        tasks.handle("vm.migrate", self._migrate)
        tasks.handle("vm.settle", self._settle)
        tasks.undo("stay", self._stay)
        self._moves: dict[str, VmError | None] = {}
        """Ids of those under way, and what the other node found wrong."""
        peers.answer("vm.leaving", self._tell)

    # --- Asking ------------------------------------------------------------------------------------

    async def migrate(self, wanted: MigrateVm, caller: str, *, drained: bool = False) -> Task:
        """Move a machine to another node. Raises NovaCronError: it cannot go there; nothing was done."""
        asked_at = time.time()
        machine, node, offer = await self._offered(wanted)
        try:
            await self._offer_to(node, offer, {"try": True})
        except VmError as exc:
            why = f"{exc.what}: {exc.why}" if exc.why else exc.what
            raise type(exc)(
                f"{machine.name} cannot go to {node.name}",
                why=f"{node.name} says: {why}",
                remedy=exc.remedy,
            ) from exc
        arguments = {"id": machine.id, "node": node.id, "node_name": node.name, "drained": drained}
        terms = wanted.model_dump(include={"max_downtime", "limit_bps", "offline"})
        if wanted.deadline_seconds or wanted.floor_bps:
            plan = await self.foresee(wanted, patient=False)
            terms["promise"] = promises.promise(wanted, plan, asked_at)
        return await self._tasks.submit(
            "vm.migrate", machine.name, arguments | terms, caller=caller, holds=[machine.id]
        )

    async def plan(self, wanted: MigrateVm) -> Node:
        """The node that a machine could go to now. Raises NovaCronError: it could not, in the words of that
        node."""
        _, node, offer = await self._offered(wanted)
        await self._offer_to(node, offer, {"try": True})
        return node

    async def foresee(self, wanted: MigrateVm, *, patient: bool = True) -> JsonObject:
        """A dry run of the migration: whether it fits, part by part, how much would
        be sent, and how long that would take."""
        machine, node, offer = await self._offered(wanted)
        guest = self._power.guests.get(machine.id) if offer.running else None
        return await foresee(
            self._peers, self._hypervisor, wanted, node, offer, guest, patient=patient
        )

    async def load(self, wanted: MigrateVm) -> Load:
        """The bytes that a migration would send."""
        machine, node, offer = await self._offered(wanted)
        answer, _ = await self._offer_to(node, offer, {"try": True, "report": True})
        guest = self._power.guests.get(machine.id)
        return await load_of(self._hypervisor, node, offer, answer, guest)

    async def _offer_to(
        self, node: Node, offer: Offer, more: JsonObject
    ) -> tuple[JsonObject, list[KeptFile]]:
        """The other node's answer, and what it has to be sent of the machine's snapshots."""
        answer = await self._peers.ask(node.id, "vm.offer", offer.to_wire() | more)
        return answer, check_files(offer, answer, node.name)

    async def _offered(self, wanted: MigrateVm) -> tuple[Vm, Node, Offer]:
        machine = self._inventory.machine(wanted.vm)
        node = await self._peers.find(wanted.to)
        guest = None if wanted.offline else self._power.guests.get(machine.id)
        return machine, node, await self._offer(machine, guest, new_id())

    async def _offer(self, machine: Vm, guest: Guest | None, move: str) -> Offer:
        facts = await self._hypervisor.facts()
        accelerator = facts.accelerator.name
        needed = images_of(machine)
        running = guest is not None
        described = machine
        if running:
            # What its QEMU has, not what it will have after its next start.
            described = machine.with_hardware(await self._hypervisor.hardware(machine))
        images = [image for image in self._inventory.images.values() if image.id in needed]
        files, above = await read_kept(self._pools, machine, images)
        cpu = await cpu_of(guest, described.cpu_model) if guest is not None else None
        return Offer(
            move=move,
            machine=described,
            next=machine.hardware(),
            used_bytes=await trio.to_thread.run_sync(self._used, machine),
            images=images,
            stands_on=await trio.to_thread.run_sync(self._stands_on, machine),
            accelerator=accelerator if running else "",
            memory_bytes=command_line.memory_bytes(described, accelerator, facts.qemu.version),
            lacking=set(cpu.filtered if cpu else ()),
            cpu=cpu,
            running=running,
            shared=[pool.name for pool in self._pools.all() if pool.shared],
            files=files,
            above=above,
        )

    def _used(self, machine: Vm) -> dict[str, int]:
        """Blocks on small reads."""
        return {
            disk.id: self._hypervisor.path(disk).stat().st_blocks * 512
            for disk in machine.disks
            if disk.kind == "disk"
        }

    def _stands_on(self, machine: Vm) -> dict[str, str]:
        """Disks with a single layer on their image. Blocks on small reads."""
        found = {}
        for disk in machine.disks:
            image = self._inventory.images.get(disk.image) if disk.image else None
            if disk.kind == "disk" and image is not None:
                below = backing_name(self._hypervisor.path(disk))
                if Path(below).name == Path(image_file(image)).name:
                    found[disk.id] = image.id
        return found

    def _indexed(self, offer: Offer) -> dict[str, Path]:
        """Indexes of the images that the machine stands on, as far as there are any. Blocks."""
        used = {disk.image for disk in offer.machine.disks if disk.kind == "disk"}
        found = {}
        for image in offer.images:
            pool = self._pools.get(image.pool)
            if offer.running and image.id in used and image_index.exists(pool, image):
                found[image.id] = pool.place(index_file(image.id))
        return found

    # --- Moving ------------------------------------------------------------------------------------

    async def _tell(self, node: str, body: JsonObject) -> JsonObject:
        if body["move"] in self._moves and (id := body.get("damaged")):
            image = self._inventory.images.get(id)
            self._moves[body["move"]] = VmError(
                f"the other node cannot read its image {image.name if image else id}",
                why=str(body["why"]),
                remedy="look at its disk; where no machine there stands on the image, delete it there "
                "and import it again",
            )
        return {"under_way": body["move"] in self._moves}

    async def _migrate(self, running: TaskContext) -> None:
        move = new_id()
        self._moves[move] = None
        try:
            arguments = running.task.arguments
            node = Node(arguments["node"], arguments["node_name"])
            async with self._while_it_answers(node) as watching:
                with promises.sharing(self._peers, move, running.task) as flow:
                    result = await self._move(running, move, node, watching, flow)
        except BaseException as exc:
            machine = self._inventory.machines.get(running.task.arguments["id"])
            # Where the other node may have it, that is known when it has answered.
            if machine is None or machine.move is None or machine.move.id != move:
                metrics.MOVES.inc("cancelled" if running.cancelled else "failed")
            if isinstance(exc, Exception) and (wrong := self._moves[move]):
                raise wrong from exc
            raise
        finally:
            del self._moves[move]
        metrics.MOVES.inc("done")
        metrics.SECONDS.observe(result["seconds"])
        if "downtime_seconds" in result:
            metrics.DOWNTIME.observe(result["downtime_seconds"])

    @contextlib.asynccontextmanager
    async def _while_it_answers(self, node: Node) -> AsyncIterator[trio.CancelScope]:
        """Cancel the block once *node* has not answered for too long, unless the scope that is given is
        cancelled before. Raises VmError then."""
        watching = trio.CancelScope()
        lost = False

        async def watch() -> None:
            nonlocal lost
            with watching:
                until = trio.current_time() + LOST
                while trio.current_time() < until:
                    await trio.sleep(LOOK)
                    with trio.move_on_at(until), contextlib.suppress(NovaCronError):
                        await self._peers.ask(node.id, "vm.leaving", {"move": ""})
                        until = trio.current_time() + LOST
                lost = True
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            yield watching
            watching.cancel()
        if lost:
            raise VmError(
                "the machine stays here",
                why=f"there was no answer from {node.name} for {LOST:g} s",
                remedy=f"look at {node.name} and the way to it, then try again",
            )

    async def _move(
        self, running: TaskContext, id: str, node: Node, watching: trio.CancelScope, flow: MoveFlow
    ) -> JsonObject:
        arguments = running.task.arguments
        machine = self._inventory.machine(arguments["id"])
        began = trio.current_time()
        move = Move(id=id, node=node.id, node_name=node.name, state="leaving")
        stopped = machine.id not in self._power.guests
        undo = {"id": machine.id, "move": move.model_dump()}
        await running.undo_with("stay", **undo, stopped=stopped)
        if arguments["offline"] and not stopped:
            running.progress("waiting for the guest to shut down")
            await self._power.stop(
                machine, force=False, within=scaled_seconds(SHUT_DOWN, machine.memory_bytes)
            )
            stopped = True
            await running.undo_with("stay", **undo, stopped=stopped)
        offer = await self._offer(machine, self._power.guests.get(machine.id), move.id)
        asked = {"move": move.id, "id": machine.id}
        more = {"node_name": self._node_name, "drained": arguments["drained"]}
        answer, files = await self._offer_to(node, offer, more)
        for image in offer.images:
            if image.id in answer["missing"]:
                running.progress(f"sending the image {image.name}")
                await send_image(self._peers, node.id, move.id, self._pools, image)
        await send_kept(self._peers, node.id, move.id, self._pools, files, running)
        running.progress(f"{node.name} prepares")
        indexed = await trio.to_thread.run_sync(self._indexed, offer)
        prepare = asked | {"images": list(indexed)}
        answer = await self._peers.ask(node.id, "vm.prepare", prepare, within=PREPARE_SECONDS)
        indexes = [indexed[id] for id in answer.get("images", ())]
        guest = self._power.guests.get(machine.id)
        if guest is None and not stopped:
            raise VmError(f"{machine.name} ended before it could move")
        if guest is None:
            # A QEMU without a running guest copies disks as well as one with.
            guest = await self._power.open_disks(machine)
        await guest.reached(START_DEADLINE)
        move = move.model_copy(update={"shared": tuple(answer["shared"])})
        mirrors = await self._mirrors(machine, guest, answer["changes_only"], move.shared)
        terms = Terms(arguments["max_downtime"], arguments["limit_bps"])
        result: JsonObject = {"id": machine.id, "name": machine.name, "node": node.name}
        dial = partial(self._peers.open_stream, node.id, f"vm.disk.{move.id}")
        async with (
            mirroring.reaching(guest.directory, dial) as socket,
            contextlib.AsyncExitStack() as sending,
        ):
            await mirroring.begin(guest, mirrors, socket)
            copied = 0

            def tell(done: int, total: int) -> None:
                nonlocal copied
                metrics.BYTES.inc("disks", by=max(0, done - copied))
                copied = done
                running.progress("copying its disks", done, total, "bytes")

            await mirroring.until_equal(guest, mirrors, tell)
            held = False
            memory_began = trio.current_time()
            if stopped:
                await mirroring.end(guest)
                # The other node may start it at once, and a disk has one writer.
                await self._power.stop(machine, force=True, within=0)
            else:
                held = await live_layers.hold(guest)
                memory = self._sending_memory(running, guest, node, move, terms, indexes, flow)
                result |= await sending.enter_async_context(memory)
            # Where it may have the machine, only its answer counts.
            watching.cancel()
            # On record before the other node may run it: not even this node's next run will.
            await self._inventory.save(machine.model_copy(update={"move": move}))
            asked_at = trio.current_time()
            answer = await self._peers.ask(node.id, "vm.take", asked | {"goes_on": held})
            if not stopped:
                went_on = asked_at + answer.get("goes_on_after", trio.current_time() - asked_at)
                still = went_on - guest.stopped_at if held else 0.0
                result["downtime_seconds"] = round(still, 3)
                result["memory_seconds"] = round(went_on - memory_began, 3)
        result["seconds"] = round(trio.current_time() - began, 3)
        result |= promises.outcome(running.task, flow)
        await self._provisioner.remove_files(machine, move.shared)
        await running.commit(Remove("machine", machine.id), result=result)
        self._inventory.dropped(machine.id)
        return result

    @contextlib.asynccontextmanager
    async def _sending_memory(
        self,
        running: TaskContext,
        guest: Guest,
        node: Node,
        move: Move,
        terms: Terms,
        indexes: Sequence[Path],
        flow: MoveFlow,
    ) -> AsyncIterator[JsonObject]:
        """Within it the guest stands still and all of it is there, its disks as well. What is left to close
        can wait for the guest to go on."""
        await migration.prepare(guest, terms)
        pace = RoundsPace()

        def tell(rounds: Rounds) -> None:
            if rounds.number > 1:
                flow.close_in()
            speed = pace.look(rounds.number, rounds.remaining_bytes, rounds.bytes_per_second)
            done = rounds.total_bytes - rounds.remaining_bytes
            text = f"sending its memory, round {rounds.number}"
            if rounds.slowed_percent > 1:
                text += f", the guest slowed down by {rounds.slowed_percent} %"
            running.progress(text, done, rounds.total_bytes, "bytes", speed)

        async def ask(read: int) -> int:
            asked = {"move": move.id, "read": read}
            return int((await self._peers.ask(node.id, "vm.found", asked))["read"])

        free = (await trio.to_thread.run_sync(ask_memory, Host()))["available_bytes"]
        size = self._inventory.machine(guest.id).memory_bytes
        budget = min(size, int((free or 0) * CACHE_SHARE))
        window = short_window(self._peers.sees().get(node.id))
        stream = await self._peers.open_stream(node.id, f"vm.memory.{move.id}", window)
        with self._admission.lending(budget):
            async with (
                stream,
                guest_memory.sending(
                    stream, budget, terms.limit_bps, indexes, ask if indexes else None
                ) as passage,
            ):
                try:
                    await migration.send(guest, passage, terms, tell)
                    await mirroring.end(guest)
                    await migration.finish(guest)
                finally:
                    metrics.BYTES.inc("memory", by=passage.counts().wire_bytes)
                counts = passage.counts()
                yield {"sent_bytes": counts.wire_bytes, "pages": counts._asdict()}

    async def _mirrors(
        self,
        machine: Vm,
        guest: Guest,
        changes_only: Sequence[str],
        shared: Sequence[str],
    ) -> list[Mirror]:
        files = await live_layers.open_files(guest)
        found = []
        for disk in machine.disks:
            if disk.kind == "disk" and disk.pool not in shared:
                node = files.node(self._hypervisor.path(disk))
                assert node is not None
                found.append(Mirror(disk.name, node, disk.name in changes_only))
        if machine.firmware == "uefi" and machine.pool not in shared:
            found.append(Mirror("variables", "variables", changes_only=False))
        return found

    # --- Where it was broken off -------------------------------------------------------------------

    async def _stay(self, id: str, move: dict[str, Any], stopped: bool) -> None:
        """The machine goes on here, unless the other node may have it: that is asked for then."""
        machine = self._inventory.machines.get(id)
        if machine is None:
            return
        if machine.move is not None and machine.move.id == move["id"]:
            arguments = {"id": id, "stopped": stopped}
            await self._tasks.submit("vm.settle", machine.name, arguments, holds=[id], resumes=True)
            return
        with contextlib.suppress(NovaCronError):
            # It gives up by itself as well.
            with trio.move_on_after(ASK_AGAIN):
                await self._peers.ask(move["node"], "vm.withdraw", {"move": move["id"], "id": id})
        await self._go_on(machine, stopped=stopped)

    async def _go_on(self, machine: Vm, *, stopped: bool) -> None:
        if stopped:
            # It was started for its disks alone.
            await self._power.stop(machine, force=True, within=0)
            if machine.wanted == "running":
                arguments = {"id": machine.id}
                await self._tasks.submit(
                    "vm.start", machine.name, arguments, holds=[machine.id], resumes=True
                )
            return
        guest = self._power.guests.get(machine.id)
        if guest is None:
            return
        with contextlib.suppress(VmUnresponsiveError):
            await guest.reached(START_DEADLINE)
            await live_layers.let_go(guest)
            await mirroring.abandon(guest)
            await migration.forget(guest)

    async def _settle(self, running: TaskContext) -> None:
        """Ask the other node until it says whether it has the machine. Whoever cancels this says that it
        never will: the machine goes on here."""
        machine = self._inventory.machine(running.task.arguments["id"])
        move = machine.move
        assert move is not None
        try:
            taken = await self._ask_whether_taken(running, machine, move)
        except trio.Cancelled:
            if running.cancelled:
                metrics.MOVES.inc("cancelled")
                with trio.CancelScope(shield=True):
                    await self._have_back(running, machine)
            raise
        metrics.MOVES.inc("done" if taken else "failed")
        if taken:
            await self._provisioner.remove_files(machine, move.shared)
            result = {"id": machine.id, "name": machine.name, "node": move.node_name}
            await running.commit(Remove("machine", machine.id), result=result)
            self._inventory.dropped(machine.id)
            return
        await self._have_back(running, machine)
        await running.commit(result={"id": machine.id, "name": machine.name, "node": ""})

    async def _ask_whether_taken(self, running: TaskContext, machine: Vm, move: Move) -> bool:
        since = time.strftime("%H:%M:%S")
        asked = {"move": move.id, "id": machine.id}
        while True:
            running.progress(f"asking {move.node_name} since {since} whether it runs there")
            with contextlib.suppress(NovaCronError):
                return bool((await self._peers.ask(move.node, "vm.withdraw", asked))["taken"])
            await trio.sleep(ASK_AGAIN)

    async def _have_back(self, running: TaskContext, machine: Vm) -> None:
        machine = await self._inventory.save(machine.model_copy(update={"move": None}))
        # Its QEMU may be gone by now, as after a restart of this host.
        stopped = running.task.arguments["stopped"] or machine.id not in self._power.guests
        await self._go_on(machine, stopped=stopped)
