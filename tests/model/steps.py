"""The steps of a run: each acts on the real cluster, and then holds it against the model."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random

from novacron.units import KIB, MIB
from tests.listing import matching
from tests.model import disk_bytes, growth, ram, sizes
from tests.model.checks import Checks, check_error
from tests.model.counts import Counts
from tests.model.guest_writes import RacingWriter, write_device
from tests.model.model import Archive, Model, Vm
from tests.model.mounts import CEPH, NODES, POOLS, SAN, SERVED_POOLS, fill_tmpfs, free_tmpfs
from tests.model.nodes import NO_ANSWER, RESERVED_BYTES, ApiError, Cluster, wait_for
from tests.model.observation import Observation
from tests.model.operations.backups import DeleteBackup
from tests.model.operations.disks import MoveDisk
from tests.model.operations.images import DeleteImage
from tests.model.operations.operation import MOST_VMS, Choice, Operation
from tests.model.operations.vms import Create, Delete, Migrate, Protect
from tests.model.outcomes import Outcome, possible_copies, possible_states

STEPS_BETWEEN_NODE_KILLS = 8
"""A boot costs as much as several other steps."""


class Steps:
    def __init__(self, cluster: Cluster, verbose: bool, largest_bytes: int) -> None:
        self._cluster = cluster
        self._verbose = verbose
        self._largest_bytes = largest_bytes
        self._checks = Checks(cluster)
        self._numbers = count(1)
        self._archives: list[Archive] = []
        self._seconds: dict[type[Operation], float] = {}
        """How long each kind took last, to aim interruptions at."""
        self._node_killed_at = 0
        self._killed_pid = -1
        self._focus = ""
        """The VM that all steps are about for now."""
        self._is_touring = False
        self.done = 0
        self.history: list[str] = []
        """Of this episode."""
        self.tally: Counter[tuple[str, str]] = Counter()
        self.counts = Counts(sizes.least_large_bytes(largest_bytes))
        self.model, self._seen = self._checks.after_step([Model()])

    def _note(self, text: str) -> None:
        self.history.append(text)
        if self._verbose:
            print(text, flush=True)

    def _begin(self, text: str, trouble: bool = False) -> None:
        self.done += 1
        self._note(f"{self.done}. {time.strftime('%H:%M:%S', time.gmtime())} {text}")
        if trouble or self.model.full or self.model.unmounted:
            self._checks.merges_postponed.update(NODES)

    def _check(self, possible: Sequence[Model] = ()) -> None:
        self.model, self._seen = self._checks.after_step(possible or [self.model])

    # --- Operations ------------------------------------------------------------------------------

    def operate(
        self, kinds: Sequence[type[Operation]], random: Random, interruption: str = ""
    ) -> None:
        """Submit operations on one VM without waiting between them."""
        name = self._choose_vm(random)
        if len(kinds) > 1:
            kinds = [kind for kind in kinds if kind.QUEUES]
        if not name and any(kind.NEEDS_VM for kind in kinds):
            kinds = [Create]
        if name:
            self._write(name, random)
        operations: list[Operation] = []
        for kind in kinds:
            choice = self._choice(random, name, operations)
            if operation := kind.choose(choice):
                operations.append(operation)
        if operations:
            if interruption == "kill node" and not self._may_kill_node():
                interruption = "cancel"
            if not operations[0].NEEDS_VM and interruption in ("kill qemu", "force stop"):
                interruption = "cancel"
            self._perform(operations, interruption, random)

    def _choice(self, random: Random, name: str, ahead: Sequence[Operation] = ()) -> Choice:
        number, vault, pools = next(self._numbers), self._cluster.vault, self._cluster.pools
        archives, largest = self._archives, self._largest_bytes
        choice = Choice(self.model, random, name, number, archives, vault, pools, largest, ahead)
        return replace(choice, only_large=self._is_touring)

    def story(
        self,
        queues: Sequence[Sequence[type[Operation]] | Callable[[Steps], None]],
        random: Random,
        pool: str = "",
    ) -> None:
        """Queue after queue, or other steps, on one VM, if possible one that uses *pool*."""
        self._focus = (pool and self._vm_using(pool, random)) or self._choose_vm(random)
        for queue in queues:
            queue(self) if callable(queue) else self.operate(queue, random)
        self._focus = ""

    @contextmanager
    def touring(self, random: Random) -> Iterator[str]:
        """The name of a new VM that all steps are about. New disks are large, and the guest also
        writes while they are copied."""
        self._is_touring = True
        self.make_room()
        create = Create.choose(self._choice(random, ""))
        self._perform([create])
        self._focus = create.name
        yield create.name
        self._focus, self._is_touring = "", False

    def make_room(self) -> None:
        """Delete the newest VM that can go, if there are too many for another."""
        model = self.model
        if len(model.vms) < MOST_VMS or model.full or model.unmounted:
            return
        names = [name for name, vm in model.vms.items() if not vm.protect and name != self._focus]
        if names:
            self._perform([Delete(model.vms[names[-1]].node, names[-1], True)])

    def _vm_using(self, pool: str, random: Random) -> str:
        """A new one if there is none. Empty if that cannot be created."""
        if all(pool not in vm.pools() for vm in self.model.vms.values()):
            choice = self._choice(random, "")
            if create := Create.choose(choice):
                self._perform([replace(create, pool=pool)])
        names = [name for name, vm in self.model.vms.items() if pool in vm.pools()]
        return random.choice(names) if names else ""

    def _choose_vm(self, random: Random) -> str:
        """Mostly one whose pool is in trouble, if there is any."""
        model = self.model
        if self._focus in model.vms:
            return self._focus
        weights = [
            1 + 6 * model.is_full(vm.node, vm.pools()) + model.is_unmounted(vm.node, vm.pools())
            for vm in model.vms.values()
        ]
        return random.choices(list(model.vms), weights)[0] if weights else ""

    def _perform(
        self, operations: Sequence[Operation], interruption: str = "", random: Random | None = None
    ) -> None:
        names = " + ".join(type(operation).__name__ for operation in operations)
        self._begin(f"{names}{interruption and ', then '}{interruption}", bool(interruption))
        began = time.monotonic()
        victim, timer = operations[0].node, None
        if interruption:
            if any(isinstance(one, Migrate) for one in operations):
                victim = random.choice(NODES)
            delay = random.random() * sum(self._seconds.get(type(one), 0.1) for one in operations)
            self._note(f"     {interruption} on {victim} after {delay:.3f} s")
            arguments = interruption, victim, operations[0].name, random.random()
            timer = threading.Timer(delay, self._interrupt, arguments)
            timer.start()
        before = self.model
        copies = self._is_touring and not interruption and self._copies_one_moment(operations)
        races = random is not None and self._may_race(operations, interruption, copies)
        with self._racing_writes(operations, random) if races else nullcontext() as writer:
            submitted = [self._submit(operation) for operation in operations]
            if timer is not None:
                timer.join()
            if interruption == "kill node":
                self._cluster.restart(victim)
            outcomes = [self._await(outcome, task) for outcome, task in submitted]
        assert interruption or all(one.state != "unanswered" for one in outcomes), "no answer"
        for outcome in outcomes:
            outcome.met_write_in_pause = races and writer.met_pause
        if len(operations) > 1:
            self.tally["(queue)", "done"] += 1
        if interruption:
            hit = any(one.state not in ("done", "refused") for one in outcomes)
            self.tally[f"({interruption} in a task)", "hit" if hit else "survived"] += 1
        elif len(operations) == 1 and outcomes[0].state == "done":
            self._seconds[type(operations[0])] = time.monotonic() - began
        if interruption == "kill qemu":
            self._wait_until_ends_are_noticed()
        try:
            if races and copies:
                operations[0].note_moments(writer.moments)
                possible = possible_copies(self.model, outcomes[0], writer.moments)
            else:
                possible = possible_states(self.model, outcomes, interruption)
        except AssertionError:
            Observation(self._cluster)  # Fails on a lost file, which is the graver symptom.
            raise
        self._check(possible)
        if (after := self.model.vms.get(operations[0].name)) and SAN in after.pools():
            self.tally["(with a volume group)", "done"] += 1
        self.counts.add(outcomes, before, self.model, wrote=races and writer.on_acked > 0)

    def _submit(self, operation: Operation) -> tuple[Outcome, dict | None]:
        try:
            answer = operation.submit(self._cluster.nodes[operation.node])
        except ApiError as exc:
            check_error(exc.code, f"{operation}: {exc}")
            return Outcome(operation, "refused", f"{exc} / {exc.code}"), None
        except NO_ANSWER as exc:
            return Outcome(operation, "unanswered", repr(exc)), None
        return Outcome(operation, "done"), answer.get("task")

    def _await(self, outcome: Outcome, task: dict | None) -> Outcome:
        if task is not None:
            task = self._cluster.nodes[outcome.operation.node].ended(task)
            error = task["error"] or {}
            outcome.state, outcome.error = task["state"], " / ".join(error.values())
            outcome.code = error.get("code", "")
            check_error(outcome.code, str(outcome))
        self._note(f"     {outcome}")
        kind = type(outcome.operation).__name__
        for aspect in "", *outcome.operation.aspects(self.model):
            self.tally[f"{kind} {aspect}".rstrip(), outcome.state] += 1
        return outcome

    def _interrupt(self, interruption: str, at: str, name: str, position: float) -> None:
        """Runs in a thread of its own. A refusal means that it came too late."""
        node = self._cluster.nodes[at]
        with suppress(ApiError):
            if interruption == "kill node":
                node.process.send(signal.SIGKILL)
            elif interruption == "kill qemu":
                self._kill_qemu(at, name)
            elif interruption == "force stop":
                node.call("POST", f"vms/{name}/stop", {"force": True})
            # Cancelling vm.settle asserts that the other node is gone for good.
            elif tasks := [one for one in node.get("tasks?state=active")["tasks"] if one["caller"]]:
                node.call("POST", f"tasks/{tasks[int(position * len(tasks))]['id']}/cancel", {})

    # --- The guest's writes ----------------------------------------------------------------------

    def _write(self, name: str, random: Random) -> None:
        """The next check reads it back."""
        vm, view = self.model.vms[name], self._seen.views[name]
        if vm.running:
            vm.state.ram = next(self._numbers)
            ram.write_mark(view["pid"], vm.state.ram)
            if dimms := len(vm.state.running.dimm_marks):
                vm.state.running = vm.state.running._replace(dimm_marks=(vm.state.ram,) * dimms)
                growth.write_dimm_marks(view, vm.state.ram)
        # A disk in a volume group has all its space already.
        if self.model.is_full(vm.node, vm.pools() - {SAN}) or any(
            at == vm.node for at, _ in self.model.unmounted
        ):
            return
        if not vm.running and CEPH in vm.pools():
            return  # Only the node can prepare an RBD image for a writer.
        value = random.choice([0, *(random.randint(1, 255) for _ in range(7))])
        # A running QEMU has the variables in its own memory.
        if vm.state.variables and not vm.running and random.random() < 0.3:
            disk, index, blocks = "variables", random.randrange(4), 1
            vm.state.variables = vm.state.variables.written(index, value)
            disk_bytes.write_file(self._seen.files[name][disk], "raw", index, value)
            if san := self._cluster.san:
                san.write_back(self._seen.files[name][disk])
        else:
            disk = random.choice(sorted(vm.state.disks))
            written = sizes.blocks_to_write(random, vm.state.disks[disk].content)
            for one in written:
                vm.state.disks[disk] = vm.state.disks[disk].written(one, value)
            index, blocks = written.start, len(written)
            if vm.running:
                write_device(view["sockets"]["monitor"], disk, index, value, blocks)
            else:
                disk_bytes.write_file(self._seen.files[name][disk], "qcow2", index, value, blocks)
        self._note(f"   write {value} to {blocks} from block {index} of {disk} of {name}")

    def _copies_one_moment(self, operations: Sequence[Operation]) -> bool:
        """Ceph has no snapshot of several disks. A pause stands in, which the monitor would not keep."""
        first, *others = operations
        if others or not first.copies_one_moment():
            return False
        return CEPH not in self.model.vms[first.name].pools()

    def _may_race(self, operations: Sequence[Operation], interruption: str, copies: bool) -> bool:
        """Not where a write could fail, which the monitor does not report."""
        if interruption not in ("", "cancel") or self.model.full or self.model.unmounted:
            return False
        if not copies and not all(one.COMMUTES_WITH_WRITES for one in operations):
            return False
        vm = self.model.vms[operations[0].name]
        return vm.running and not vm.paused

    @contextmanager
    def _racing_writes(
        self, operations: Sequence[Operation], random: Random
    ) -> Iterator[RacingWriter]:
        first = operations[0]
        # Unlike a guest, the monitor could write in the pause at a switch, and QEMU would abort.
        switches = any(isinstance(one, Migrate | MoveDisk) for one in operations)
        # Nor would it keep the pause in which the views of several disks in a volume group begin.
        pauses = first.copies_one_moment() and SAN in self.model.vms[first.name].pools()
        writer = RacingWriter(
            self._seen.views[first.name]["sockets"]["monitor"],
            self.model.vms[first.name].state.disks,
            # How many numbers it draws depends on the race.
            Random(random.random()),
            self._cluster.nodes[first.node].process.process.pid if switches or pauses else None,
        )
        with writer.writing(self._seconds.get(type(first), 0.1)):
            yield writer
            # Merges and rollbacks are tasks of their own.
            self._checks.settle(self.model)
        self._note(f"     the guest made {writer.on_acked} writes meanwhile")
        self.tally[f"(writes in {type(first).__name__})", "done"] += writer.on_acked

    # --- Trouble ---------------------------------------------------------------------------------

    def _may_kill_node(self) -> bool:
        if self.done - self._node_killed_at < STEPS_BETWEEN_NODE_KILLS:
            return False
        self._node_killed_at = self.done
        return True

    def kill_node(self, random: Random) -> None:
        if (name := self._choose_vm(random)) and self._may_kill_node():
            self._write(name, random)
            self._begin(f"kill node {self.model.vms[name].node}")
            self._cluster.restart(self.model.vms[name].node)
            self.tally["(kill node)", "done"] += 1
            self._check()

    def kill_qemu(self, random: Random) -> None:
        name = self._choose_vm(random)
        vm = self.model.vms.get(name)
        if vm is None or not vm.running or self.model.unmounted:
            return
        self._write(name, random)
        self._begin(f"kill QEMU of {name}")
        self._kill_qemu(vm.node, name)
        self._wait_until_ends_are_noticed()
        vm.boot() if vm.restart == "on-failure" else vm.stop()
        self.tally["(kill qemu)", "done"] += 1
        self._check()

    def _kill_qemu(self, at: str, name: str) -> None:
        node = self._cluster.nodes[at]
        if pid := node.get(f"nodes/{node.name}/vms/{name}")["pid"]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
                self._killed_pid = pid

    def _wait_until_ends_are_noticed(self) -> None:
        def noticed() -> bool:
            vms = [vm for node in self._cluster.nodes.values() for vm in node.get("vms")["vms"]]
            return all(vm["pid"] != self._killed_pid for vm in vms)

        wait_for(noticed, "the node to notice that QEMU has ended")

    def outage(
        self,
        change: Callable[[Steps, Random], None],
        phases: Sequence[Sequence[type[Operation]]],
        random: Random,
    ) -> None:
        """One VM is used before, during and after trouble with its pool, and then its node is killed.
        What a failed task leaves behind shows only after such a sequence, which chance rarely makes."""
        if self.model.full or self.model.unmounted:
            return
        self._focus = self._vm_using(self._pool_to_trouble(change, random), random)
        if not self._focus:
            return
        for kinds, then in zip(phases, (change, change, Steps.kill_node), strict=True):
            for kind in kinds:
                self.operate([kind], random)
            then(self, random)
        self._focus = ""

    def _pool_to_trouble(self, change: Callable[[Steps, Random], None], random: Random) -> str:
        can_fill_san = self._cluster.san and change is Steps.change_space
        return SAN if can_fill_san and random.random() < 0.7 else "small"

    def _vms_in_focus(self) -> list[Vm]:
        return [vm for name, vm in self.model.vms.items() if self._focus in ("", name)]

    def change_space(self, random: Random) -> None:
        """Fill a small pool or volume group that a VM uses, or free the full one."""
        users = [vm.node for vm in self._vms_in_focus() if "small" in vm.pools()]
        if SAN in self.model.full:
            self._begin("free the volume group")
            self._cluster.san.free()
            self.model.full.clear()
            self.tally["(free group)", "done"] += 1
        elif self.model.full:
            node = self.model.full.pop()
            self._begin(f"free the small pool of {node}")
            self._cluster.mounts.free(node)
            self.tally["(free pool)", "done"] += 1
        elif any(SAN in vm.pools() for vm in self._vms_in_focus()) and (
            not users or random.random() < 0.5
        ):
            free_bytes = random.choice([0, 0, 8, 16, 48]) * MIB
            self._begin(f"fill the volume group but for {free_bytes} bytes")
            self._cluster.san.fill(free_bytes)
            self.model.full.add(SAN)
            self.tally["(fill group)", "done"] += 1
        elif users:
            node = random.choice(users)
            free_bytes = random.choice([0, 128 * KIB, RESERVED_BYTES, RESERVED_BYTES + 512 * KIB])
            self._begin(f"fill the small pool of {node} but for {free_bytes} bytes")
            self._cluster.mounts.fill(node, free_bytes)
            self.model.full.add(node)
            self.tally["(fill pool)", "done"] += 1
        else:
            return
        self._check()

    def change_target_space(self, random: Random) -> None:
        """Fill the backup target, or free it. A lock takes one page, and a small backup a few."""
        target = self._cluster.vault.repository
        if self.model.target_is_full:
            self._begin("free the backup target")
            free_tmpfs(target)
        else:
            free_bytes = random.choice([0, 0, 4 * KIB, 12 * KIB, 24 * KIB])
            self._begin(f"fill the backup target but for {free_bytes} bytes")
            fill_tmpfs(target, free_bytes)
        self.tally["(free target)" if self.model.target_is_full else "(fill target)", "done"] += 1
        self.model.target_is_full = not self.model.target_is_full
        self._check()

    def change_mount(self, random: Random) -> None:
        """Unmount a pool that a VM uses, or bring the unmounted one back."""
        used = sorted({(vm.node, pool) for vm in self._vms_in_focus() for pool in vm.pools()})
        used = [one for one in used if one[1] in POOLS[1:]]
        if self.model.unmounted:
            node, pool = self.model.unmounted.pop()
            self._begin(f"mount the pool {pool} on {node}")
            self._cluster.mounts.mount(node, pool)
            # The operator looks, so that the node need not be waited for until it polls.
            self._cluster.nodes[node].get("pools")
            self.tally["(mount pool)", "done"] += 1
            for name, vm in self.model.vms.items():
                if not vm.running and self._seen.views[name]["wanted"] == "running":
                    vm.boot()
        elif used and (self._focus or random.random() < 0.4):
            node, pool = random.choice(used)
            self._begin(f"unmount the pool {pool} on {node}")
            self._cluster.mounts.unmount(node, pool)
            self.model.unmounted.add((node, pool))
            self.tally["(unmount pool)", "done"] += 1
        else:
            return
        self._check()

    # --- Between episodes ------------------------------------------------------------------------

    def empty_cluster(self) -> None:
        """Delete everything through the API, after which no file of a VM or an image may be left."""
        if self.model.full:
            self.change_space(Random(0))
        if self.model.unmounted:
            self.change_mount(Random(0))
        for name, vm in list(self.model.vms.items()):
            if vm.protect:
                self._perform([Protect(vm.node, name, False)])
            self._perform([Delete(vm.node, name, True)])
        self._empty_trash()
        for id in list(self.model.backups):
            self._perform([DeleteBackup(NODES[0], id, self._cluster.vault)])
        if self.model.target_is_full:
            self.change_target_space(Random(0))
        for node, name in list(self.model.images):
            # A shared image goes from both nodes at once.
            if (node, name) in self.model.images:
                self._perform([DeleteImage(node, name, everywhere=True)])
        self._cluster.copy_served_pools()
        mounts = self._cluster.mounts
        left = [
            path
            for node in NODES
            for pool in (*POOLS, *SERVED_POOLS)
            for path in _files(mounts.storage(node, pool))
        ]
        assert not left, f"everything is deleted, but these files are left: {left}"
        if self._cluster.san:
            self._cluster.san.check_empty()
        self.model = Model()
        self._archives.clear()
        self.history.clear()
        self._node_killed_at = self.done

    def _empty_trash(self) -> None:
        for node in self._cluster.nodes.values():
            for entry in node.get("trash")["entries"]:
                task = node.ended(node.call("DELETE", f"trash/{entry['id']}")["task"])
                assert task["state"] == "done", f"cannot purge {entry}: {task['error']}"
        self.model.deleted.clear()


def _files(pool: Path) -> list[Path]:
    return [path for path in matching(pool, "*/**/*") if path.is_file()]
