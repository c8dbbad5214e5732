"""Faults that befall a cluster of three voters and a spare node, and what must hold during and after each."""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from random import Random

import trio

from novacron.api.rest.router import ATTENTION_SECONDS
from tests.trials import faults
from tests.trials.site import Host, Site, boot

Fault = Callable[[Site, list[Host]], AbstractContextManager[None]]

HOSTS = 4
VOTERS = 3
PROTECTED = ("db", "web")
UNPROTECTED = "batch"
"""In the shared pool too, but it waits for its host, or for ``vm recover``."""
OUTAGES = (*faults.FAULTS, faults.wiped_state, faults.restored)
TAKEOVER_SECONDS = (8, 14)
"""After a fault begins: a VM is frozen, and another node is about to start it."""
WEIGHTS = {
    "lose_host": 5,
    "flap": 7,
    "interrupt_task": 3,
    "upgrade": 2,
    "blackout": 1,
    "reinstall": 1,
}


def _leader(host: Host) -> str | None:
    """The leader that ``cluster status`` shows on *host*, if that has a quorum."""
    status = host.ask("cluster")
    return None if status["mode"] == "gossip" else status["leader"]


class Steps:
    weights = WEIGHTS
    outages: tuple[Fault, ...] = OUTAGES
    protected: tuple[str, ...] = PROTECTED

    def __init__(self, site: Site, only: Collection[str] = ()) -> None:
        self.site = site
        self.done = 0
        self._is_large = False
        self._is_unwatched = False
        self.tally: Counter[str] = Counter()
        self.during: Counter[str] = Counter()
        """By task, the faults that struck while it held a VM, and after which that VM failed over."""
        self.failover_seconds: list[float] = []
        """From the victim's last heartbeat to the guest's first write on another host."""
        self._weights = {step: n for step, n in self.weights.items() if step in only or not only}

    def populate(self, *, is_large: bool) -> None:
        site, self._is_large = self.site, is_large
        for host in site.hosts:
            # Other trials spare a starved node the restart of its components. No operator does.
            del host.settings["boot.health.failures"], host.settings["api.request_timeout"]
        site.form()
        for host in site.hosts:
            assert host.json("components", "network")["figures"]["large_cluster"] is is_large
        first = site.hosts[0]
        first.run("image", "import", str(site.image), "--kind", "disk", "--pool", "team")
        site.until_voting(VOTERS)
        self._create_vms()
        site.until_whole()
        for host in site.hosts if faults.restored in self.outages else ():
            with faults.clean_stop(site, [host]):
                host.back_up()
        self._check_recovered()

    def _create_vms(self) -> None:
        common = ("--pool", "team", "--autostart", "always", "--restart", "always")
        for name, host in zip((*PROTECTED, UNPROTECTED), self.site.hosts[::-1], strict=False):
            policy = "restart" if name in PROTECTED else "wait"
            options = ("--node", host.name, "--on-node-loss", policy, *self._options(name))
            self.site.create(host, name, *common, *options)

    def _options(self, name: str) -> list[str]:
        return []

    def take_any(self, random: Random) -> None:
        [step] = random.choices(list(self._weights), list(self._weights.values()))
        began = time.monotonic()
        self._is_unwatched = self._is_large and self.done % 2 == 1
        self._take(step, random)
        self._check_recovered()
        self.done += 1
        print(f"    recovered after {time.monotonic() - began:.0f} s", flush=True)

    def _take(self, step: str, random: Random) -> None:
        getattr(self, step)(random)

    # --- Steps -------------------------------------------------------------------------------------

    def lose_host(self, random: Random) -> None:
        """Its protected VMs must run elsewhere."""
        fault, victim = random.choice(self.outages), self._victim(random)
        moving = self._protected_on(victim)
        self._announce(fault.__name__, [victim], "until its VMs run elsewhere")
        trio.run(victim.next_heartbeat, self._voters()[0])
        began = time.monotonic()
        with fault(self.site, [victim]):
            self.site.until_counting(self.site.without([victim]), self.protected)
            if moving and fault in faults.FAULTS:
                self.failover_seconds.append(time.monotonic() - began)
        self._recover_if_forgotten(fault, [victim])

    def flap(self, random: Random) -> None:
        """The fault ends early, or just as the others take over. With several victims quorum may be lost."""
        fault = random.choice(self.outages)
        count = random.choice((1, 1, 2, 3)) if fault in faults.FAULTS else 1
        victims = list({self._victim(random), *random.sample(self.site.hosts, count - 1)})
        fault = self._brief(fault, victims)
        seconds = random.uniform(*random.choice((TAKEOVER_SECONDS, (0, 4))))
        self._announce(fault.__name__, victims, f"for {seconds:.1f} s")
        with fault(self.site, victims):
            self._watch_guests(seconds)
        self._recover_if_forgotten(fault, victims)

    def interrupt_task(self, random: Random) -> None:
        name = random.choice(list(self.site.vms))
        owner = self.site.places()[name]
        target = random.choice(self.site.without([owner]))
        command, victims = random.choice(
            (
                (("migrate", name, "--to", target.name), [random.choice((owner, target))]),
                (("snapshot", name, f"step-{self.done}"), [owner]),
            )
        )
        fault = random.choice((faults.power_cut, faults.split, faults.crash))
        delay, seconds = random.uniform(0, 0.8), random.uniform(0, TAKEOVER_SECONDS[1])
        how = f"for {seconds:.1f} s, {delay:.2f} s into vm {' '.join(command)}"
        self._announce(fault.__name__, victims, how, kind="interrupted task")
        self._submit(owner, *command)
        time.sleep(delay)
        with fault(self.site, victims):
            self._watch_guests(seconds)

    def upgrade(self, random: Random) -> None:
        """No VM may move. The next restore of this host returns to this moment."""
        victim, before = self._victim(random), self.site.places()
        seconds = random.choice((0, TAKEOVER_SECONDS[1] + 1))
        self._announce("clean_stop", [victim], f"for {seconds} s")
        with faults.clean_stop(self.site, [victim]):
            victim.back_up()
            self._watch_guests(seconds)
        self.site.until_whole()
        assert self.site.places() == before, "a VM failed over from a node that stopped cleanly"

    def blackout(self, random: Random) -> None:
        site, late = self.site, self._victim(random)
        others = site.without([late])
        self._announce("blackout", [late], "returns last")
        with faults.power_cut(site, [late]):
            with faults.power_cut(site, others):
                pass
            site.until_counting(others, self.protected)

    def reinstall(self, random: Random) -> None:
        """The data directory is lost. The host joins again under its name."""
        site, victim = self.site, self._victim(random)
        voter = random.choice([host for host in self._voters() if host is not victim])
        stranded = site.places()[UNPROTECTED] is victim
        removed = random.random() < 0.5
        self._announce("reinstall", [victim], f"through {voter.name}, {removed=}")
        with faults.split(site, [victim]):
            victim.power_off()
            victim.wipe()
            site.until_counting(site.without([victim]), self.protected)
            if removed or stranded:
                self._wait_until_missed(victim)
            if removed:
                voter.run("node", "remove", victim.name)
            if stranded:
                target = random.choice(site.without([victim]))
                recover = ["vm", "recover", UNPROTECTED, "--on", target.name]
                recover += [] if removed else ["--node-is-off"]
                voter.run(*recover)
        token = victim.data.with_suffix(".token")
        token.write_text(voter.run("cluster", "add", victim.name))
        victim.settings.pop("network.seeds", None)  # It was lost with the host's configuration.
        victim.run("cluster", "join", "--token-file", str(token))
        victim.back_up()
        boot([victim])
        self._rejoined(victim)

    def _rejoined(self, host: Host) -> None:
        """Do what else an operator must do for a reinstalled host."""

    def _submit(self, owner: Host, *command: str) -> None:
        """Queue the task of a ``vm`` command."""

        def is_queued() -> bool:
            done = owner.attempt("vm", *command, "--no-wait")
            assert done.status == 0 or "wait for the backup" in done.err, done.err
            return done.status == 0

        self.site.until(is_queued, "the end of the backup", every=1.0)

    def _wait_until_missed(self, dead: Host) -> None:
        """The first step of docs/runbook/dead-node.md, after which its commands must succeed."""

        def misses(host: Host) -> bool:
            rows = host.ask("cluster/nodes")["nodes"]
            is_seen = any(row["seen_by"] for row in rows if row["name"] == dead.name)
            return not is_seen and _leader(host) not in (None, dead.name)

        others = self.site.without([dead])
        self.site.until(lambda: all(map(misses, others)), f"a quorum without {dead.name}", 1.0)

    def _recover_if_forgotten(self, fault: Fault, victims: list[Host]) -> None:
        """A VM without fail-over that came to its host after the backup waits for ``vm recover``."""
        host = self.site.places()[UNPROTECTED]

        def is_listed_as_missing() -> bool:
            listed = [
                vm for vm in host.ask("cluster/vms")["elsewhere"] if vm["name"] == UNPROTECTED
            ]
            return any("has no record" in (vm.get("why") or "") for vm in listed)

        if fault is faults.restored and host in victims and UNPROTECTED not in host.vms():
            self.site.until(lambda: _leader(host) and is_listed_as_missing(), "its listing", 1.0)
            host.run("vm", "recover", UNPROTECTED, "--on", host.name)

    # --- Choices and checks ------------------------------------------------------------------------

    def _victim(self, random: Random) -> Host:
        """Any host; more often the first, and those that run VMs."""
        hosts = self.site.hosts
        return random.choice([hosts[0], *hosts, *self.site.places().values()])

    def _brief(self, fault: Fault, victims: list[Host]) -> Fault:
        """What befalls *victims* instead of *fault* if they return before a fail-over."""
        return fault

    def _protected_on(self, host: Host) -> list[str]:
        return [name for name in self.protected if self.site.places()[name] is host]

    def _voters(self) -> list[Host]:
        names = {row["name"] for row in self.site.hosts[0].ask("cluster")["voters"]}
        return [host for host in self.site.hosts if host.name in names]

    def _announce(self, fault: str, victims: list[Host], how: str, kind: str = "") -> None:
        self.tally[kind or fault] += 1
        places = " ".join(f"{name}@{host.name}" for name, host in self.site.places().items())
        names = ", ".join(sorted(host.name for host in victims))
        load = os.getloadavg()[0]
        print(f"{self.done + 1}: {fault} of {names} {how} ({places}; load {load:.1f})", flush=True)
        if self._is_unwatched:
            # The checks' API calls keep each node's records current, unlike an unwatched cluster's.
            self._watch_guests(ATTENTION_SECONDS)

    def _watch_guests(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.site.until(lambda: time.monotonic() >= end, "the end of the fault", every=0.1)

    def _check_recovered(self) -> None:
        """One copy of each VM runs, with its image lock, and every node shows the same cluster."""
        site = self.site
        site.until_whole()
        site.until_voting(VOTERS)

        def agrees(host: Host) -> bool:
            status = host.ask("cluster")
            if not {row["name"] for row in status["voters"]} <= set(status["authority"]["holders"]):
                return False
            nodes = [(row["name"], row["status"]) for row in host.ask("cluster/nodes")["nodes"]]
            listed = host.ask("cluster/vms")
            vms = [(row["name"], row["state"]) for row in listed["vms"] + listed["elsewhere"]]
            return sorted(nodes) == [(one.name, "up") for one in site.hosts] and sorted(vms) == [
                (name, "running") for name in sorted(site.vms)
            ]

        site.until(lambda: all(map(agrees, site.hosts)), "all nodes to list the same", every=1.0)
        shared = (*PROTECTED, UNPROTECTED)
        site.until(lambda: all(map(site.has_image_lock, shared)), "the image locks")


class BriefSteps(Steps):
    """For a short run. No host is restored, so none is stopped for a backup at the start."""

    outages = faults.FAULTS
