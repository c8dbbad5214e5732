"""The steps on a cluster that also has a replica, a guest network and a backup schedule."""

from __future__ import annotations

import time
from collections.abc import Collection
from random import Random

from tests.model.cluster import steps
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

WEIGHTS = steps.WEIGHTS | {"quick_restarts": 4}
LASTING = ("lose_host", "blackout", "reinstall", "cut_both_links")
"""These wait for a fail-over, which a backup's snapshot would put off until the host returns."""


class WholeSteps(Steps):
    weights = WEIGHTS
    protected = (*steps.PROTECTED, REPLICATED)
    site: WholeSite

    def __init__(self, site: WholeSite, only: Collection[str] = ()) -> None:
        super().__init__(site, only)
        self._protection = Protection(site)
        self._are_backups_due = False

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
        self._are_backups_due = step not in LASTING and random.random() < 0.3
        if self._are_backups_due:
            print("    the backups become due", flush=True)
            self.site.let_night_fall()
            self._is_unwatched = False  # The backups could end during that pause.
            time.sleep(random.uniform(0, 5))
        super()._take(step, random)

    # --- Steps -------------------------------------------------------------------------------------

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

    def _recover_if_forgotten(self, fault: Fault, victims: list[Host]) -> None:
        """So does a fail-over VM whose host was lost while a backup's task had suspended that."""
        super()._recover_if_forgotten(fault, victims)
        if fault is not faults.restored or not self._are_backups_due:
            return
        [host] = victims
        for name in sorted({*BACKED_UP} & {*self._protected_on(host)}):
            if self._waits_for_recovery(name, host):
                print(f"    {name} was in a backup's task, and needs vm recover", flush=True)
                self.tally["vm recover after a backup's task"] += 1
                host.run("vm", "recover", name, "--on", host.name)

    def _waits_for_recovery(self, name: str, host: Host) -> bool:
        """Wait until a node has the VM, or ``vm list`` on its restored *host* says what to do."""

        def is_hosted() -> bool:
            return any(name in one.vms() for one in self.site.hosts)

        def is_listed_as_suspended() -> bool:
            listed = host.ask("cluster/vms")["elsewhere"]
            why = " ".join(vm.get("why") or "" for vm in listed if vm["name"] == name)
            return "has no record" in why and "suspended, e.g. for a task" in why

        self.site.until(lambda: is_hosted() or is_listed_as_suspended(), f"news of {name}", 1.0)
        return not is_hosted()

    def _check_recovered(self) -> None:
        super()._check_recovered()
        self._protection.check_writes()
        self._protection.wait_for_ports()
        self._protection.wait_for_backups()
        self._protection.wait_for_replica()
        self.site.until_whole()
        self._protection.check_writes()
