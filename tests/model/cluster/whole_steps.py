"""The steps on a cluster that also has a replica, a guest network and a backup schedule."""

from __future__ import annotations

import json
import time
from collections.abc import Collection
from random import Random

from tests.model.cluster import stalls, steps
from tests.model.cluster.protection import (
    BACKED_UP,
    NETWORK,
    PORTS,
    REPLICATED,
    SCHEDULE,
    TARGET,
    Protection,
)
from tests.model.cluster.site import WholeSite
from tests.model.cluster.steps import Fault, Steps
from tests.trials import faults
from tests.trials.site import Host
from tests.vm.backups.repositories import PASSWORD, quick_repository

WEIGHTS = steps.WEIGHTS | {"quick_restarts": 4, "lose_host_in_task": 10}
TASK_STEPS = {"clone": 14, "snapshot": 6, "backup": 12}
"""How many steps of stalls.py each usually has in the shared pool."""
STEPS_WITH_REPLICA = 4
CLONE = "copy"


class WholeSteps(Steps):
    weights = WEIGHTS
    protected = (*steps.PROTECTED, REPLICATED)
    site: WholeSite

    def __init__(self, site: WholeSite, only: Collection[str] = ()) -> None:
        super().__init__(site, only)
        self._protection = Protection(site)
        self._tasks: list[str] = []

    def _create_vms(self) -> None:
        site, first = self.site, self.site.hosts[0]
        first.run("network", "create", NETWORK, "--subnet", "10.20.0.0/24")
        site.until(
            lambda: not any(node["why"] for node in first.ask(f"networks/{NETWORK}")["nodes"]),
            "the network",
        )
        super()._create_vms()
        policy = ("--autostart", "always", "--restart", "always", "--on-node-loss", "restart")
        options = ("--pool", "local", "--node", first.name, "--replicate", "2s", *policy)
        first.run("image", "import", str(site.image), "--kind", "disk", "--name", "own")
        site.create(first, REPLICATED, *options, *self._options(REPLICATED), image="own")
        password = site.root / "password"
        password.write_text(PASSWORD)
        vault = str(quick_repository(site.root / TARGET))
        first.run("backup", "target", "add", TARGET, vault, "--password-file", str(password))
        covered = (f"--vm={name}" for name in BACKED_UP)
        first.run("backup", "schedule", SCHEDULE, *covered, "--at", "02:00", "--keep-last", "3")

    def _options(self, name: str) -> list[str]:
        if name not in PORTS:
            return []
        last = 10 + list(PORTS).index(name)
        addresses = ["--ip", f"10.20.0.{last}", "--mac", f"52:54:00:00:00:{last:02x}"]
        options = ["--network", NETWORK, *addresses, "--publish", f"0.0.0.0:{PORTS[name]}:7/udp"]
        return options + (["--on-host-shutdown", "migrate"] if name == "web" else [])

    def _take(self, step: str, random: Random) -> None:
        if step != "lose_host_in_task" and random.random() < 0.3:
            print("    the backups become due", flush=True)
            self.site.let_night_fall()
            self._is_unwatched = False  # The backups could end during that pause.
            time.sleep(random.uniform(0, 5))
        super()._take(step, random)

    # --- Steps -------------------------------------------------------------------------------------

    def lose_host_in_task(self, random: Random) -> None:
        """The VM must fail over. A host that has only hung then goes on with the task."""
        site = self.site
        self._tasks = self._tasks or random.sample([*TASK_STEPS], len(TASK_STEPS))
        task, name = self._tasks.pop(), random.choice(self.protected)
        owner, fault = site.places()[name], random.choice(faults.FAULTS)
        step = random.randrange(STEPS_WITH_REPLICA if name == REPLICATED else TASK_STEPS[task])
        memory = random.choice(((), ("--no-memory",)))
        command = {
            "clone": ("vm", "clone", name, CLONE),
            "snapshot": ("vm", "snapshot", name, f"step-{self.done}", *memory),
            "backup": ("backup", "create", name),
        }[task]
        self._announce(fault.__name__, [owner], f"at step {step} of {' '.join(command)}")
        file = stalls.stall_file(site.root, owner.name)
        stalls.ask_for_stall(file, site.vms[name], step)
        owner.run(*command, "--no-wait")

        def has_stalled_or_ended() -> bool:
            return bool(stalls.stalled_task(file)) or not owner.ask("tasks?state=active")["tasks"]

        site.until(has_stalled_or_ended, f"step {step} of the {task}", every=0.1)
        # A merge in the other direction has fewer steps.
        is_during = task in stalls.stalled_task(file)
        assert not owner.ask(f"vms/{name}").get("exposed"), "the task has suspended fail-over"
        with fault(site, [owner]):
            site.until_counting(site.without([owner]), self.protected)
            file.unlink()
        self.during[task] += is_during
        self._tidy_up_after_task(name, has_woken=fault is faults.pause)

    def _tidy_up_after_task(self, name: str, *, has_woken: bool) -> None:
        """Only a clone that has succeeded may remain. The new owner must merge and delete the rest."""
        site = self.site
        self._protection.wait_until_idle()
        for host in (one for one in site.hosts if CLONE in one.vms()):
            clones = [one for one in host.ask("tasks")["tasks"] if one["kind"] == "vm.clone"]
            if clones[0]["state"] == "done":
                host.run("vm", "delete", CLONE, "--force")
        site.until_whole()

        def is_tidy() -> bool:
            done = site.places()[name].attempt("pool", "check", "--json")
            kinds = {one["kind"] for one in json.loads(done.out)["findings"] if one["vm"] == name}
            if has_woken and kinds == {"orphan"}:  # It has created an overlay before it noticed.
                site.places()[name].attempt("pool", "check", "--repair")
            return not kinds

        site.until(is_tidy, f"a pool without leftovers of {name}", every=2.0)

    def quick_restarts(self, random: Random) -> None:
        """As systemd restarts a node, or an operator who edits its configuration. No guest may notice."""
        victim, before = self._victim(random), self._identities()
        restarts = random.choices((faults.clean_stop, faults.crash), k=random.randint(1, 3))
        how = f"by {', '.join(fault.__name__ for fault in restarts)}"
        self._announce("quick_restarts", [victim], how)
        for fault in restarts:
            with fault(self.site, [victim]):
                pass
            self._watch_guests(random.choice((0, random.uniform(0, 3))))
        self.site.until_whole()
        # After a crash, a slow boot outlasts the lease.
        if faults.crash not in restarts:
            assert self._identities() == before, "a guest was restarted with its node"

    # --- Choices and checks ------------------------------------------------------------------------

    def _identities(self) -> dict[str, int]:
        return {name: boots[-1].identity for name, boots in self._protection.boots().items()}

    def _victim(self, random: Random) -> Host:
        """More often also the replica's host and the gateway."""
        site = self.site
        holder = self._protection.view(REPLICATED)["replica"]["node"]
        gateway = site.hosts[0].ask(f"networks/{NETWORK}")["gateway_node"]
        special = [site.host(name) for name in (holder, gateway) if name]
        return random.choice([*special, *[super()._victim(random)] * 4])

    def _brief(self, fault: Fault, victims: list[Host]) -> Fault:
        """Whoever restores a host's disk before its VMs have failed over asks for their old data."""
        has_disks = self.site.places()[REPLICATED] in victims
        return faults.wiped_state if fault is faults.restored and has_disks else fault

    def _check_recovered(self) -> None:
        super()._check_recovered()
        self._protection.check_writes()
        self._protection.wait_for_ports()
        self._protection.wait_for_backups()
        self._protection.wait_for_replica()
        self.site.until_whole()
        self._protection.check_writes()
