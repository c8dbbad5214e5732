"""The faults and switches. After each, the sites must come to rest by themselves."""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from datetime import UTC, datetime
from random import Random

from tests.model.mounts import fill_tmpfs, free_tmpfs
from tests.model.sites.history import History
from tests.model.sites.operators import (
    EVERY,
    LOCAL,
    REPLICATED,
    SHARED,
    Operator,
    Task,
    names,
)
from tests.model.sites.world import OWN_POOL, SHARED_POOL, Cluster, SiteHost, World
from tests.trials import faults

WEIGHTS = {
    "cut_link": 2,
    "kill_in_round": 4,
    "full_pool": 1,
    "test": 1,
    "migrate_within": 2,
    "fail_over": 1,
    "switch": 5,
    "undecided_switch": 1,
    "migrate_across": 4,
    "lose_site": 4,
}
DISTURBED = 0.65
"""The share of the commands that meet a fault."""
PHASES = {"switch": 6, "migrate": 4, "promote": 3, "test": 2}
"""How often the text of each command's progress changes, about."""


class Steps:
    def __init__(self, world: World, seed: int, only: Collection[str] = ()) -> None:
        self._world, self._seed = world, seed
        self._operator = Operator(world)
        self._random = Random(seed)
        self._steps = [
            step for step, n in WEIGHTS.items() if step in (only or WEIGHTS) for _ in range(n)
        ]
        kinds = sorted(set(self._steps))
        self._deck = self._random.sample(kinds, len(kinds))
        self.done = 0
        self.tally = world.tally

    def set_up(self) -> None:
        self._operator.set_up()

    def take_any(self) -> None:
        """Steps are dealt from shuffled decks, the first of which has each kind once."""
        world, began = self._world, time.monotonic()
        random = self._random = Random(f"{self._seed} {self.done}")
        self._deck = self._deck or random.sample(self._steps, len(self._steps))
        step, loss = self._deck.pop(), random.choice((0, 0, 0, 0.01))
        places = " ".join(f"{vm.name}@{vm.running.host}" for vm in world.vms)
        load = os.getloadavg()[0]
        self.done += 1
        self.tally[step] += 1
        print(
            f"{self.done}: {time.strftime('%T')} {step} ({places}; {loss=}, {load=:.1f})",
            flush=True,
        )
        world.relay.change(loss=loss)
        # A backup's snapshot would put a fail-over off until the host returns.
        if world.is_full and step != "fail_over" and random.random() < 0.5:
            self._count("backups due in a step")
            self._operator.safeguards.let_night_fall()
            world.watch(random.uniform(0, 3))
        getattr(self, step)()
        self._operator.settle()
        for vm in world.vms:
            vm.may_fail_over = vm.may_lose_host = False
        _say(f"at rest after {time.monotonic() - began:.0f} s")

    # --- Steps -------------------------------------------------------------------------------------

    def cut_link(self) -> None:
        """The guests must go on writing."""
        world, vm = self._world, self._random.choice(self._world.vms)
        self._wait_into_round(vm)
        with self._cut():
            before = [(one.running, one.running.number) for one in world.vms]
            if self._random.random() < 0.5:
                self._test([vm])
            world.until(
                lambda: all(boot.number > n + 2 for boot, n in before), "the guests' writes"
            )

    def kill_in_round(self) -> None:
        """Half of the time, the copy is tested before another round can repair it."""
        vm = self._random.choice(self._world.vms)
        victim = self._random.choice((self._world.host_of(vm), self._operator.holder(vm)))
        site = self._world.host_of(vm).site.other
        self._wait_into_round(vm)
        with ExitStack() as later:
            with self._kill(victim):
                if tests := self._random.random() < 0.5:
                    later.enter_context(self._world.link_cut())
            if tests:
                self._wait_for_cluster(site)
                self._test([vm], site)

    def full_pool(self) -> None:
        """The sender must name the cause, and the last round must stay usable."""
        world, operator = self._world, self._operator
        vm = self._random.choice([vm for vm in world.vms if operator.held(vm)["pool"] != "local"])
        holder = operator.holder(vm)
        pool = holder.pool(operator.held(vm)["pool"])
        free_bytes = self._random.choice((0, self._random.randrange(256 * 1024)))
        _say(
            f"{pool.name} at {holder.site.name}, with the copy of {vm.name}, has {free_bytes} bytes"
        )
        fill_tmpfs(pool, free_bytes)

        def is_refused() -> bool:
            fill_tmpfs(pool, 0)
            return "space" in operator.sent(vm)["why"]

        world.watch(self._random.uniform(0, 5))
        world.until(is_refused, "the message that the pool is full")
        _say(operator.sent(vm)["why"])
        with world.link_cut():
            free_tmpfs(pool)
            self._test([vm])

    def test(self) -> None:
        site, vms = self._some_vms()
        if self._random.random() < 0.5:
            asked = self._random.choice(site.other.hosts)
            victim = self._random.choice((asked, self._operator.holder(vms[0])))
            task = self._operator.start(asked, "site", "test", *names(vms), "--timeout=5s")
            self._wait_into("test", task)
            with self._kill(victim):
                pass
            self._operator.finish(task)
            self._wait_for_cluster(site.other)
        self._test(vms, site.other)

    def migrate_within(self) -> None:
        vm = self._random.choice(self._world.vms)
        self._migrate(vm, self._world.host_of(vm).site, "")

    def migrate_across(self) -> None:
        vm = self._random.choice(self._world.vms)
        site = self._world.host_of(vm).site.other
        self._migrate(vm, site, f"{site.name}/")

    def fail_over(self) -> None:
        """Only main has the three voters that this needs."""
        world, main = self._world, self._world.main
        vm = self._random.choice([vm for vm in world.vms if vm.name != LOCAL])
        if vm not in world.vms_at(main):
            self._switch(world.dr, [vm], is_disturbed=False)
            self._operator.settle()
        victim = world.host_of(vm)
        moving = [one for one in world.vms if one.name != LOCAL and world.host_of(one) is victim]
        if world.is_full:
            world.until(
                lambda: not any(victim.ask(f"vms/{one.name}")["exposed"] for one in moving),
                "fail-over to be enabled after the backups",
            )
        world.watch(self._random.uniform(0, 5))
        _say(f"power_cut of {victim.name} until {names(moving)} run elsewhere")
        self._allow_failover()
        with faults.power_cut(main, [victim]):
            world.until(lambda: victim not in map(world.host_of, moving), "the fail-over")

    def switch(self) -> None:
        self._switch(*self._some_vms(), is_disturbed=self._random.random() < DISTURBED)

    def undecided_switch(self) -> None:
        """The link stays down after the offer. The oracle is not told of this promotion: it must lose nothing."""
        world, operator, (site, vms) = self._world, self._operator, self._some_vms()
        asked, target = self._random.choice(site.hosts), self._random.choice(site.other.hosts)
        task = operator.start(asked, "site", "switch", *names(vms), "--to", site.other.name)

        def has_offer() -> bool:
            held = target.ask("site-status")["held"]
            return (vms[0].name, "locked") in [(row["name"], row["state"]) for row in held]

        world.until(lambda: has_offer() or task.ended(), "the offer", every=0.1)
        with world.link_cut():
            _say(problem := operator.finish(task) or "done")
            if "undecided" in problem:
                self._count("promote an undecided switch")
                self._expect_success(
                    "promote", operator.start(target, "site", "promote", *names(vms))
                )
            world.until(lambda: all(vm in world.vms_at(site.other) for vm in vms), "the guests")

    def lose_site(self) -> None:
        """By docs/runbook/site-lost.md. Half of the time the VMs come back at once."""
        world, random, operator = self._world, self._random, self._operator
        lost = world.host_of(random.choice(world.vms)).site
        vms, options = world.vms_at(lost), []
        if goes_back := random.random() < 0.3:
            options = ["--at", self._mark_time(lost.other, vms)]
        how = random.choice(("off", "off", "off, and back before the link", "cut off"))
        trash = self._trash(lost)
        self._wait_into_round(random.choice(vms))
        self._count(f"{lost.name} is {how}")
        with ExitStack() as link, ExitStack() as power:
            link.enter_context(world.link_cut())
            if how != "cut off":
                power.enter_context(faults.power_cut(lost, lost.hosts))
                self._allow_failover()
            world.listener.check()
            for vm in vms:
                vm.lost_site, vm.may_start_stale = lost.name, how != "off"
            self._promote(lost.other, vms, options)
            if how == "off":
                link.close()
            power.close()
            if how == "off, and back before the link":
                world.watch(random.uniform(0, 25))
        if random.random() < 0.3:
            world.watch(random.uniform(0, 5))
            with self._kill(random.choice(lost.hosts)):
                pass
        world.until(lambda: not any(operator.lists(lost, vm) for vm in vms), "the site to hear")
        for vm in vms:
            vm.lost_site, vm.ceiling = "", None
        kept = {name for _, name in self._trash(lost) - trash}
        assert kept >= set(names(vms)), f"the trash of {lost.name} has only got {kept}"
        if goes_back:
            self._wait_for_cluster(lost)
            protect = ("site", "protect", *names(vms), "--to", lost.name, "--every", EVERY)
            world.until(lambda: lost.other.hosts[0].succeeds(*protect), "site protect", every=2)
        if random.random() < 0.5:
            operator.settle()
            self._count("fail-back")
            self._switch(lost.other, vms, is_disturbed=random.random() < DISTURBED)

    # --- Commands ----------------------------------------------------------------------------------

    def _test(self, vms: Sequence[History], site: Cluster | None = None) -> None:
        """The guests have no agent to answer, so the test is cancelled once they have read their disks."""
        world = self._world
        asked = self._random.choice((site or world.host_of(vms[0]).site.other).hosts)
        self._count("site test", f"of {names(vms)} at {asked.name}")
        before = [len(vm.tests) for vm in vms]
        task = self._operator.start(asked, "site", "test", *names(vms))

        def have_booted() -> bool:
            assert not (ended := task.ended()), f"the test has failed: {ended}"
            return all(map(world.has_tested, vms, before))

        world.until(have_booted, "the guests of the test")
        asked.run("task", "cancel", task.id)
        self._operator.finish(task)

    def _migrate(self, vm: History, site: Cluster, prefix: str) -> None:
        world, boot = self._world, vm.running
        source = world.host_of(vm)
        target = self._random.choice(site.without([source]))
        world.watch(self._random.uniform(0, 3))
        _say(f"vm migrate {vm.name} --to {prefix}{target.name}")
        options = ["--to", prefix + target.name]
        if prefix and site.ceph and vm.name == SHARED:
            options += ["--map-pool", f"{SHARED_POOL}={OWN_POOL}"]
            self._operator.has_mapped_pool = True
        command = "vm", "migrate", vm.name, *options
        if self._random.random() < DISTURBED:
            task = self._operator.start_move(source, *command)
            self._wait_into("migrate", task)
            with self._any_fault([source, target]):
                pass
            _say((problem := self._operator.finish(task)) or "done")
            if not problem:
                world.until(lambda: world.host_of(vm).site is site, f"{vm.name} at {site.name}")
            return
        self._operator.move(source, *command)
        world.until(lambda: world.host_of(vm) is target, f"{vm.name} to write on {target.name}")
        assert vm.running is boot, "the migration has restarted the guest"

    def _switch(self, site: Cluster, vms: Sequence[History], *, is_disturbed: bool) -> None:
        world, operator, random = self._world, self._operator, self._random
        asked, boots = random.choice(site.hosts), [vm.running for vm in vms]
        involved = [asked, world.host_of(vms[0]), operator.holder(vms[-1]), *site.other.hosts[:1]]
        _say(f"site switch {names(vms)} --to {site.other.name} at {asked.name}")
        task = operator.start(asked, "site", "switch", *names(vms), "--to", site.other.name)
        problem = ""
        if is_disturbed:
            self._wait_into("switch", task)
            with self._any_fault(involved):
                pass
            problem = operator.finish(task)
            _say(problem or "done")
            self._follow_advice(problem, site.other, vms)
        else:
            self._expect_success("switch", task)
            assert all(boot.shut_down for boot in boots), "a guest has lost its power"
        operator.wait_until_running()
        arrived = [vm for vm in vms if vm in world.vms_at(site.other)]
        self._count("switched" if arrived else "not switched")
        assert len(arrived) == len(vms) or (problem and not arrived), f"only {names(arrived)} moved"

    def _follow_advice(self, problem: str, site: Cluster, vms: Sequence[History]) -> None:
        """The oracle is not told of this promotion, which must lose nothing."""
        if "belongs to" in problem and "site promote" in problem:
            self._wait_for_cluster(site)
            if missing := [vm.name for vm in vms if not self._operator.lists(site, vm)]:
                self._count("promoted as advised")
                site.hosts[0].succeeds("site", "promote", *missing)

    def _promote(self, site: Cluster, vms: Sequence[History], options: Sequence[str]) -> None:
        world, operator = self._world, self._operator
        asked, holder = self._random.choice(site.hosts), operator.holder(vms[0])
        command = ("site", "promote", *names(vms), *options)
        self._count("promote --at" if options else "promote", f"{names(vms)} at {asked.name}")
        task = operator.start(asked, *command)
        if self._random.random() < 0.4:
            self._wait_into("promote", task)
            with self._kill(self._random.choice((asked, holder))):
                pass
            if problem := operator.finish(task):
                _say(problem)
                self._wait_for_cluster(site)
                world.until(lambda: asked.succeeds(*command), "the second promotion", every=5)
        else:
            self._expect_success("promote", task)
        world.until(lambda: all(vm in world.vms_at(site) for vm in vms), "the promoted guests")

    def _expect_success(self, command: str, task: Task) -> None:
        began = time.monotonic()
        problem = self._operator.finish(task)
        assert not problem, f"{command} has failed without a fault: {problem}"
        _say(f"done in {time.monotonic() - began:.1f} s")

    def _mark_time(self, site: Cluster, vms: Sequence[History]) -> str:
        """Return the time at *site*, once the copies there have later rounds too."""
        now = datetime.fromtimestamp(site.now(), UTC).isoformat()
        self._world.listener.check()
        for vm in vms:
            state = vm.running.confirmed
            vm.ceiling = state._replace(writes=state.writes + 2)
        self._world.watch(1)
        self._operator.wait_for_rounds(vms)
        return now

    # --- Faults ------------------------------------------------------------------------------------

    def _any_fault(self, hosts: Sequence[SiteHost]) -> AbstractContextManager[None]:
        is_between_sites = len({host.site.name for host in hosts}) > 1
        if is_between_sites and self._random.random() < 0.35:
            return self._cut()
        return self._kill(self._random.choice(hosts))

    @contextmanager
    def _cut(self) -> Iterator[None]:
        """A short cut only stalls the connections, and a long one ends them."""
        seconds = self._random.uniform(*self._random.choice(((1, 6), (15, 30))))
        self._count("link cut", f"for {seconds:.1f} s")
        with self._world.link_cut():
            end = time.monotonic() + seconds
            yield
            self._world.watch(max(0, end - time.monotonic()))

    @contextmanager
    def _kill(self, host: SiteHost) -> Iterator[None]:
        """Of the node alone, or of all that the host runs."""
        fault = self._random.choice((faults.crash, faults.crash, faults.power_cut))
        self._count(fault.__name__, f"of {host.name}")
        if host.site is self._world.main:
            self._allow_failover()
        with fault(host.site, [host]):
            yield
            self._world.watch(self._random.uniform(0, 2))

    def _allow_failover(self) -> None:
        for vm in self._world.vms:
            vm.may_fail_over = vm.name == REPLICATED
            vm.may_lose_host = vm.name == SHARED

    # --- Choices and waits -------------------------------------------------------------------------

    def _some_vms(self) -> tuple[Cluster, list[History]]:
        site = self._world.host_of(self._random.choice(self._world.vms)).site
        vms = self._world.vms_at(site)
        return site, self._random.sample(vms, max(self._random.randint(1, len(vms)) for _ in "ab"))

    def _wait_into(self, command: str, task: Task) -> None:
        """By its phases and not by time, most of which passes where nothing is at stake."""
        phases = self._random.randint(0, PHASES[command])
        delay = self._random.uniform(0, self._random.choice((0.3, 2)))
        phase = task.wait_for_phase(phases)
        self._world.watch(delay)
        self.tally["faults after the end" if task.ended() else f"faults in {command}"] += 1
        _say(f"{delay:.2f} s after {phase!r}")

    def _wait_into_round(self, vm: History) -> None:
        """The next is due when the copy is as old as the interval."""
        copy = self._operator.sent(vm)
        delay = self._random.uniform(0, min(copy["round_seconds"], 3))
        self._world.watch(max(0, copy["every_seconds"] - copy["age_seconds"] + delay))
        _say(
            f"{delay:.2f} s into a round of {vm.name}; the last took {copy['round_seconds']:.1f} s"
        )

    def _wait_for_cluster(self, site: Cluster) -> None:
        self._world.until(lambda: self._operator.is_whole(site), f"the nodes of {site.name}")

    def _trash(self, site: Cluster) -> set[tuple[str, str]]:
        entries = (one for host in site.hosts for one in host.ask("trash")["entries"])
        return {(one["id"], one["vm"]) for one in entries}

    def _count(self, what: str, details: str = "") -> None:
        self.tally[what] += 1
        _say(f"{what} {details}")


def _say(text: str) -> None:
    print(f"    {time.strftime('%T')} {text}", flush=True)
