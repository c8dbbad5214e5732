"""What can befall a simulated cluster. Each fault begins between two steps, and can be ended."""

from __future__ import annotations

import trio

from novacron.vm.qemu.run_directory import prepare_run_directory
from tests.simulation.workload import CEPH, LOCAL, NFS

FAULTS = {}
"""The class of each fault, by its name."""


class Fault:
    """*host* is its victim. A fault can meet another on the same host, and ends only its own part."""

    name = ""
    weight = 2
    is_harmless = False
    """Whether the manual says that no VM restarts because of it."""
    min_seconds, max_seconds = 0.0, 400.0
    has_sequel = False
    """Whether it is always held, because more of it follows in :meth:`last`."""
    upsets_state = False
    """Whether requests to the state fail at random meanwhile, which is no quorum to rely on."""

    slows_state = False

    def __init_subclass__(cls):
        if "name" in vars(cls):
            FAULTS[cls.name] = cls

    def __init__(self, world, host, random):
        self.world, self.host, self.random = world, host, random
        self.others = [one for one in world.hosts if one is not host]
        self.sequel_over = trio.Event()
        self.has_hit = False
        """Only such a fault is counted. One that finds its victim later sets this itself."""

    def has_victim(self):
        """Return whether :meth:`begin` would change anything now."""
        return self.host.is_on

    def begin(self):
        """Strike at once, and return what has happened."""

    async def last(self):
        """Do what else belongs to the fault. It is cancelled when the fault ends."""

    async def wait_for_sequel(self):
        if self.has_sequel:
            await self.sequel_over.wait()

    async def end(self):
        """Undo the fault."""


def _restart(host):
    if host.is_on:
        host.start_node_soon()


def _switch_on(host):
    host.power_on()
    host.start_node_soon()


def _node_runs(host):
    return host.boot is not None and host.boot.process.can_run


class KillNode(Fault):
    name, weight = "kill_node", 4

    def has_victim(self):
        return self.host.boot is not None

    def begin(self):
        self.host.kill_node()
        return f"the node of {self.host} is killed"

    async def end(self):
        _restart(self.host)


class PowerCut(Fault):
    name, weight = "power_cut", 6

    def begin(self):
        self.host.power_off()
        return f"{self.host} loses power"

    async def end(self):
        _switch_on(self.host)


class FreezeNode(Fault):
    name = "freeze_node"

    def has_victim(self):
        return _node_runs(self.host)

    def begin(self):
        self.host.freeze_node()
        return f"the node of {self.host} freezes"

    async def end(self):
        self.host.thaw_node()


class FreezeHost(Fault):
    name = "freeze_host"

    def has_victim(self):
        return self.host.can_run

    def begin(self):
        self.host.freeze()
        return f"{self.host} freezes with its VMs"

    async def end(self):
        self.host.thaw()


class StopNode(Fault):
    """The node is restarted, as for an upgrade. Its host often loses power soon afterwards."""

    name, has_sequel = "stop_node", True

    def has_victim(self):
        return self.host.boot is not None

    def begin(self):
        if self.host.boot is not None:
            self.host.boot.request_stop()
        self.world.trace.record("stop", f"{self.host}: the node is asked to stop", host=self.host)
        return f"the node of {self.host} stops cleanly"

    async def last(self):
        host, random = self.host, self.random
        if host.boot is not None:
            await host.boot.process.wait_ended()
        await trio.sleep(random.choice((0.0, 3.0, 14.0)))
        if random.random() < 0.8:
            _restart(host)
            while host.is_on and not (host.boot and host.boot.is_ready):
                await trio.sleep(0.1)
            await trio.sleep(random.uniform(0, 3))
        if random.random() < 0.7:
            self.world.trace.record("fault", f"{host} loses power after that stop")
            host.power_off()
        self.sequel_over.set()

    async def end(self):
        if self.host.boot is not None and self.host.boot.view.state.name == "STOPPING":
            await self.host.boot.process.wait_ended()
        _switch_on(self.host)


class Blackout(Fault):
    """All hosts lose power. The victim returns last, when the fault ends."""

    name, weight = "blackout", 1

    def has_victim(self):
        return any(host.is_on for host in self.world.hosts)

    def begin(self):
        for host in self.world.hosts:
            host.power_off()
        return f"all hosts lose power, and {self.host} will return last"

    async def last(self):
        self.random.shuffle(self.others)
        await trio.sleep(self.random.uniform(1, 10))
        for host in self.others:
            _switch_on(host)
            await trio.sleep(self.random.uniform(0, 12) / len(self.others))

    async def end(self):
        for host in self.world.hosts:
            _switch_on(host)


class JumpClock(Fault):
    name, weight, is_harmless, max_seconds = "jump_clock", 1, True, 20.0

    def begin(self):
        self._seconds = self.random.choice((-1, 1)) * self.random.choice((20, 3600, 40 * 86400))
        self.host.clock.jump(self._seconds)
        return f"the clock of {self.host} jumps by {self._seconds:+} s"

    async def end(self):
        self.host.clock.jump(-self._seconds)


class _Cut(Fault):
    def cut(self, pairs):
        self._pairs = list(pairs)
        for pair in self._pairs:
            self.world.links.cut(*pair)

    def cut_between(self, some, others):
        self.cut(pair for a in some for b in others for pair in ((a, b), (b, a)))

    async def end(self):
        for pair in self._pairs:
            self.world.links.mend(*pair)


class Isolate(_Cut):
    name = "isolate"

    def begin(self):
        self.cut_between([self.host], self.others)
        return f"{self.host} is cut off from the other nodes, but not from its pools"


class CutOneWay(_Cut):
    name = "cut_one_way"

    def begin(self):
        peers = self.random.choice((self.others, [self.random.choice(self.others)]))
        names = peers[0] if len(peers) == 1 else "any node"
        if self.random.random() < 0.5:
            self.cut((self.host, peer) for peer in peers)
            return f"no packet gets from {self.host} to {names}"
        self.cut((peer, self.host) for peer in peers)
        return f"no packet gets from {names} to {self.host}"


class Split(_Cut):
    name, weight = "split", 1

    def begin(self):
        count = self.random.randint(1, len(self.world.hosts) // 2)
        side = [self.host, *self.random.sample(self.others, count - 1)]
        self.cut_between(side, [one for one in self.others if one not in side])
        return f"{', '.join(one.name for one in side)} are split from the other nodes"


class CutCable(_Cut):
    """The writes that the host has queued meanwhile land when the fault ends."""

    name, weight = "late_writes", 4

    def begin(self):
        self.cut_between([self.host], self.others)
        self.world.storage.hang(host=self.host.name)
        return f"{self.host} loses its only cable, and queues its writes"

    async def end(self):
        for pool in (NFS, CEPH):
            self.world.storage.heal(pool, self.host.name)
        await trio.sleep(self.random.choice((0.0, 2.0)))
        await super().end()


class _UpsetCommits(Fault):
    upsets_state, max_seconds = True, 25.0

    def has_victim(self):
        return False

    async def last(self):
        upset = self.world.voters.upset_commits
        before = upset[self.name]
        try:
            await trio.sleep_forever()
        finally:
            self.has_hit = upset[self.name] > before


class LoseAnswers(_UpsetCommits):
    name = "lost_answers"

    def begin(self):
        share = self.world.voters.lost_answers = self.random.choice((0.1, 0.3, 0.7))
        return f"the answers to {share:.0%} of the commits are lost"

    async def end(self):
        self.world.voters.lost_answers = 0.0


class CommitLate(_UpsetCommits):
    name = "late_commits"

    def begin(self):
        share = self.world.voters.late_commits = self.random.choice((0.1, 0.3, 0.7))
        return f"{share:.0%} of the commits are applied many seconds late"

    async def end(self):
        self.world.voters.late_commits = 0.0


class SlowVoters(Fault):
    """The voters' disks stall again and again. The victim often loses power meanwhile."""

    name, weight, has_sequel, slows_state = "slow_voters", 1, True, True

    def has_victim(self):
        return self.world.voters.has_quorum()

    def begin(self):
        self._seconds, self._period = self.random.choice(((0.5, 1.0), (3.5, 7.0), (4.5, 7.0)))
        self._stall()
        return f"the voters stall for {self._seconds} s in every {self._period} s"

    def _stall(self):
        self.world.voters.stall(self._seconds)

    async def last(self):
        for _ in range(round(self.random.uniform(20, 50) / self._period)):
            await trio.sleep(self._period)
            self._stall()
        if self.random.random() < 0.7:
            self.world.trace.record("fault", f"{self.host} loses power while the voters are slow")
            self.host.power_off()
        self.sequel_over.set()
        while True:
            await trio.sleep(self._period)
            self._stall()

    async def end(self):
        _switch_on(self.host)


class HangPool(Fault):
    name, weight = "hung_pool", 3

    def begin(self):
        self._pools = self.random.choice(([NFS], [CEPH], [NFS, CEPH]))
        for pool in self._pools:
            self.world.storage.hang(pool, self.host.name)
        return f"{' and '.join(self._pools)} hangs on {self.host}"

    async def end(self):
        for pool in self._pools:
            self.world.storage.heal(pool, self.host.name)


class HangServer(Fault):
    """The hosts get the pool back one after another, and the victim last."""

    name, weight, is_harmless = "hung_server", 1, True
    min_seconds = max_seconds = 30.0

    def begin(self):
        self._pool = self.random.choice((NFS, CEPH))
        for host in self.world.hosts:
            self.world.storage.hang(self._pool, host.name)
        return f"{self._pool} hangs on all hosts"

    async def end(self):
        for host in self.others:
            self.world.storage.heal(self._pool, host.name)
        await trio.sleep(self.random.uniform(0, 50))
        self.world.storage.heal(self._pool, self.host.name)


class LoseUplink(Fault):
    name, weight, is_harmless = "lost_uplink", 1, True

    def begin(self):
        self.host.has_uplink = False
        return f"the guests' link of {self.host} loses its carrier"

    async def end(self):
        self.host.has_uplink = True


class FillPool(Fault):
    name, is_harmless, max_seconds = "full_pool", True, 20.0

    def begin(self):
        pool = self.random.choice((NFS, CEPH, LOCAL))
        self._place = pool, self.host.name if pool == LOCAL else None
        self.world.storage.fill(*self._place)
        return f"pool {pool}{f' of {self.host}' if pool == LOCAL else ''} is full"

    async def end(self):
        self.world.storage.empty(*self._place)


class StallThread(Fault):
    """The next call that a task makes in a thread waits, as on a busy disk."""

    name, is_harmless, max_seconds = "slow_disk", True, 20.0

    def has_victim(self):
        return False

    def begin(self):
        self._over, self._held = trio.Event(), None
        self.host.thread_gates.append(self._gate)
        return f"a task's next call to a disk stalls on {self.host}"

    def _gate(self, function, args):
        call = self.world.threads.running
        if self._held is None and is_in_queue(call.task):
            self._held, self.has_hit = call, True
        return self._over if call is self._held else None

    async def end(self):
        self.host.thread_gates.remove(self._gate)
        self._over.set()


def _may_crash(qemu):
    """Return whether the manual promises a prompt and safe restart after a crash of this QEMU.

    The delay grows with each crash, and NFS's locks do not cover a write that a dead QEMU has queued.
    """
    boot = qemu.host.boot
    is_known = boot is not None and boot.is_ready and qemu.runs_guest and not qemu.has_requests
    return is_known and boot.parts.power.state(qemu.vm_id).restarts < 2


class CrashLauncher(Fault):
    """The VMs with fail-over die with it, and the service manager starts the next."""

    name, weight, max_seconds = "crash_launcher", 1, 20.0

    def has_victim(self):
        programs = self.host.qemu
        return programs.launcher is not None and all(map(_may_crash, programs.qemus()))

    def begin(self):
        if not self.has_victim():
            return f"the launcher of {self.host} is spared"
        self.host.qemu.launcher.crash()
        return f"the launcher of {self.host} crashes"

    async def end(self):
        """The node restarts the VMs."""


class LaunchSlowly(Fault):
    """A QEMU crashes, and the preparation of its next start outlasts a lease."""

    name, weight, is_harmless, has_sequel, max_seconds = "slow_launch", 1, True, True, 20.0
    STALL_SECONDS = 13.0

    def has_victim(self):
        return any(map(_may_crash, self.host.qemu.qemus()))

    def begin(self):
        self._over, self._vm_id = trio.Event(), None
        self.host.thread_gates.append(self._gate)
        if not (qemus := [*filter(_may_crash, self.host.qemu.qemus())]):
            return f"the QEMUs of {self.host} are spared"
        (qemu := self.random.choice(qemus)).crash()
        self._vm_id = qemu.vm_id
        return f"the QEMU of {qemu.name} on {self.host} crashes, and its next start is slow"

    def _gate(self, function, args):
        if function is not prepare_run_directory or args[0].name != self._vm_id:
            return None
        self._vm_id = None
        self.world.scheduler.call_later(self.STALL_SECONDS, self._over.set)
        return self._over

    async def last(self):
        await trio.sleep(self.STALL_SECONDS)
        self.sequel_over.set()

    async def end(self):
        self.host.thread_gates.remove(self._gate)


def is_in_queue(task):
    """Return whether a task of Trio works for a task of a node's queue."""
    while task is not None and not task.name.endswith("._run_task_with_retries"):
        task = task.parent_nursery and task.parent_nursery.parent_task
    return task is not None
