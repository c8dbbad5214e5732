"""What an operator does and sees at the two sites, by the manual, and what must hold at rest."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any, NamedTuple

from tests.model.sites.history import History, State
from tests.model.sites.safeguards import Safeguards
from tests.model.sites.world import OWN_POOL, SHARED_POOL, Cluster, SiteHost, World
from tests.trials.site import PATIENCE

EVERY = "8s"
SHARED, LOCAL, REPLICATED = "db", "web", "mail"
_GRANTS = (
    *("--storage", "100G", "--pools", f"local,{OWN_POOL},{SHARED_POOL}"),
    *("--networks", "user", "--projects", "default", "--may-start"),
)
_VMS = {
    SHARED: (SHARED_POOL, "--on-node-loss", "restart"),
    LOCAL: ("local",),
    REPLICATED: (OWN_POOL, "--on-node-loss", "restart", "--replicate", EVERY),
}


def names(vms: Sequence[History]) -> list[str]:
    return [vm.name for vm in vms]


class Task(NamedTuple):
    host: SiteHost
    id: str

    def ended(self) -> Any:
        task = self.host.ask(f"tasks/{self.id}")
        return task if task["finished_at"] else None

    def wait_for_phase(self, number: int) -> str:
        """Until the words of its progress have changed that often, or it has ended."""
        version, phases, give_up = 0, [], time.monotonic() + PATIENCE
        while len(phases) <= number:
            assert time.monotonic() < give_up, f"waited in vain for a task at {phases}"
            task = self.host.ask(f"tasks/{self.id}?wait=5&version={version}")
            if task["finished_at"]:
                return "its end"
            version, words = task["version"], re.sub(r"[\d.]+", "N", task["progress"]["text"])
            phases += [words] if words not in phases else []
        return phases[-1]


def problem_of(task: Any) -> str:
    """What a task that has ended complains of."""
    if task["state"] != "done":
        return json.dumps(task["error"] or task["state"])
    return "; ".join(task["result"].get("failed", ()))


class Operator:
    def __init__(self, world: World) -> None:
        self._world = world
        self.safeguards = Safeguards(world)
        self.has_mapped_pool = False

    def set_up(self) -> None:
        world, main, dr = self._world, self._world.main, self._world.dr
        for site in world.sites:
            site.form()
        first = main.hosts[0]

        def has_three_voters(host: SiteHost) -> bool:
            return [row["state"] for row in host.ask("cluster")["voters"]] == ["serves"] * 3

        if not world.is_tiny:
            world.until(lambda: all(map(has_three_voters, main.hosts)), "three voters", every=1.0)
        if ceph := main.ceph:
            files = "--ceph-config", str(ceph.config), "--keyring", str(ceph.keyring)
            first.run("pool", "add", SHARED_POOL, "--rbd", ceph.pool, *files)
        token = dr.hosts[0].json("site", "add", "main", *_GRANTS)["token"]
        first.run("site", "join", "dr", token, *_GRANTS)
        vms = {LOCAL: _VMS[LOCAL]} if world.is_tiny else _VMS
        for (name, (pool, *options)), host in zip(vms.items(), main.hosts, strict=True):
            host.run(
                "image", "import", str(main.image), "--kind=disk", "--pool", pool, "--name", name
            )
            options += ["--pool", pool, "--node", host.name, "--tag", "prod", "--no-start"]
            options += ["--tpm"] * world.is_full
            main.create(host, name, *options, "--autostart=always", "--restart=always", image=name)
            world.oracle.vms[main.vms[name]] = History(name)
            host.run("vm", "start", name)
        world.until(self._are_connected, "the link")
        # The clones of the replica have its tag too.
        chosen = names(world.vms) if world.is_full else ["--tag", "prod"]
        first.run("site", "protect", *chosen, "--to", "dr", "--every", EVERY)
        world.until(lambda: all(vm.current for vm in world.vms), "the guests")
        if world.is_full:
            self.safeguards.add_schedules()
        self.settle()

    def start(self, host: SiteHost, *command: str) -> Task:
        started = host.json(*command, "--no-wait")
        return Task(host, started.get("tasks", [started])[0]["id"])

    def start_move(self, host: SiteHost, *command: str) -> Task:
        """A backup refuses a migration or a disk move, and the error says to wait for it."""

        def attempt() -> Task | None:
            try:
                return self.start(host, *command)
            except AssertionError as exc:
                if not self._blames_backup(str(exc)):
                    raise
                return None

        return self._world.until(attempt, "the backup that refuses a move", every=1.0)

    def move(self, host: SiteHost, *command: str) -> None:
        """Run it to its end. A task that was queued behind a backup's snapshot is refused too."""

        def has_moved() -> bool:
            problem = self.finish(self.start_move(host, *command))
            assert not problem or self._blames_backup(problem), f"{command} has failed: {problem}"
            return not problem

        self._world.until(has_moved, " ".join(command))

    def _blames_backup(self, problem: str) -> bool:
        return self._world.is_full and "is being backed up" in problem

    def finish(self, task: Task) -> str:
        """Wait for its end, and return its problem."""
        return problem_of(self._world.until(task.ended, f"a task on {task.host.name}", every=0.3))

    def sent(self, vm: History) -> Any:
        """Its row of ``site status`` at its node."""
        rows = self._world.host_of(vm).ask("site-status")["sent"]
        return next((row for row in rows if row["name"] == vm.name), None)

    def held(self, vm: History) -> Any:
        """Its row at the other site."""
        rows = self._world.host_of(vm).site.other.hosts[0].ask("site-status")["held"]
        return next(row for row in rows if row["name"] == vm.name)

    def holder(self, vm: History) -> SiteHost:
        return self._world.hosts[self.held(vm)["holder"]]

    def lists(self, site: Cluster, vm: History) -> bool:
        return any(vm.name in host.vms() for host in site.hosts)

    def settle(self) -> None:
        """Without any help, each VM must come to run once, and get a new round."""
        world = self._world
        self.wait_until_running()
        if world.is_full:
            self._return_to_ceph()
        with self.safeguards.night() if world.is_full else nullcontext():
            for vm, state in zip(world.vms, self.wait_for_rounds(world.vms), strict=True):
                vm.floor = state
                if world.is_full:
                    assert vm.running.has_read_tpm, f"{vm.name} has lost its TPM"
                    if self._has_replica(vm):
                        self.safeguards.test_replica(vm)
        world.until(self._run_once, "each VM to run on one node", every=1.0)

    def wait_until_running(self) -> None:
        self._world.until(self._are_connected, "all nodes to reach each other", every=1.0)
        self._world.until(self._run_once, "each VM to run on one node", every=1.0)

    def wait_for_rounds(self, vms: Sequence[History]) -> list[State]:
        """Return states that are now at the other site, and in the replica, by the nodes' word.

        Each guest has also read its whole disk meanwhile.
        """
        world, waiting = self._world, {}

        def is_copied(vm: History) -> bool:
            boot, host = vm.running, world.host_of(vm)
            if boot.number == boot.found:
                return False
            if vm.name not in waiting or waiting[vm.name][0].boot != boot.index:
                waiting[vm.name] = boot.confirmed, time.time()
            state, since = waiting[vm.name]
            if 2 * boot.checked < state.writes or vm.name not in host.vms():
                return False
            rows = [self.sent(vm)]
            if self._has_replica(vm):
                rows.append(host.ask(f"vms/{vm.name}")["replica"])
            return all(row and (row["copied_at"] or 0) > since + host.skew for row in rows)

        world.until(lambda: all([is_copied(vm) for vm in vms]), "a new round of each VM")  # noqa: C419
        return [waiting[vm.name][0] for vm in vms]

    def is_whole(self, site: Cluster) -> bool:
        """Whether its nodes see each other, and have a quorum."""

        def sees_all(host: SiteHost) -> bool:
            nodes = [row["status"] for row in host.ask("cluster/nodes")["nodes"]]
            voters = {row["state"] for row in host.ask("cluster")["voters"]}
            return nodes == ["up"] * len(site.hosts) and voters == {"serves"}

        return len(site.hosts) == 1 or all(map(sees_all, site.hosts))

    def _has_replica(self, vm: History) -> bool:
        world = self._world
        return vm.name == REPLICATED and (world.is_full or world.host_of(vm).site is world.main)

    def _return_to_ceph(self) -> None:
        """A migration from another site cannot write to Ceph. Any other way must lead back there."""
        [host] = (self._world.host_of(vm) for vm in self._world.vms if vm.name == SHARED)
        if host.site.ceph:
            if self.has_mapped_pool:
                self.move(host, "vm", "disk", "move", SHARED, "root", "--pool", SHARED_POOL)
            pools = {disk["pool"] for disk in host.ask(f"vms/{SHARED}")["disks"]}
            assert pools == {SHARED_POOL}, f"{SHARED} is in {pools}, and not in Ceph"
        self.has_mapped_pool = False

    def _are_connected(self) -> bool:
        return all(map(self.is_whole, self._world.sites)) and all(
            [row["reachable"] for row in host.ask("site-status")["sites"]] == [True]
            for host in self._world.hosts.values()
        )

    def _run_once(self) -> bool:
        world = self._world
        for host in world.hosts.values():
            expected = {vm.name: "running" for vm in world.vms if world.host_of(vm) is host}
            if {name: vm["state"] for name, vm in host.vms().items()} != expected:
                return False
            kinds = {task["kind"] for task in host.ask("tasks?state=active")["tasks"]}
            if host.guests() != len(expected) or kinds - {"site.prepare", "site.cleanup"}:
                return False
        return True
