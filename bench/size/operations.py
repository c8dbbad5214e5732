"""The operations, driven through the API. Each leaves the VM with one file, and checks its result."""

from __future__ import annotations

import contextlib
import math
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from bench.harness import BenchError
from bench.size.disks import TIMEOUT_SECONDS
from bench.size.hosts import OTHER_POOL, wait
from bench.size.trial import Trial
from bench.vm.migration.node_vm import run_task, wait_task
from novacron.orchestration.sites.copies.bounds import MAX_EVERY_SECONDS
from novacron.units import GIB
from novacron.vm.settings import MAX_REPLICATION_INTERVAL_SECONDS
from novacron.vm.storage import qcow2

_FAILING_SECONDS = 120.0
"""A node retries a failed round by itself, and that time counts."""
_WRITING_SECONDS = 2.0
"""Between a snapshot and its merge, in which the guest writes to about 32 MiB of clusters."""


@contextlib.contextmanager
def _step(trial: Trial, name: str, *, chosen: bool = True) -> Iterator[None]:
    trial.flush()
    with trial.measuring(name) if chosen else contextlib.nullcontext():
        yield


def _change(trial: Trial, once_stopped: Callable[[], None] = lambda: None) -> float:
    """Overwrite a part of each piece, and return when. A writing guest makes its own changes."""
    if trial.writes:
        return time.time()
    trial.stop()
    once_stopped()
    trial.disk.change(trial.top_file())
    trial.flush()
    changed_at = time.time()
    trial.start()
    return changed_at


def prepare(trial: Trial, *, merge: bool) -> None:
    """Every VM needs this step, which is measured if it is chosen."""
    with _step(trial, "merge: all data", chosen=merge):
        trial.task("snapshots/empty", method="DELETE")
        trial.wait_merged()


def resize(trial: Trial) -> None:
    with _step(trial, "resize"):
        trial.task("disks/root", method="PATCH", grow_bytes=GIB)
    if qcow2.read_header(trial.top_file()).size_bytes != trial.disk.size_bytes + GIB:
        raise BenchError("the disk was not resized")


def snapshot_and_merge(trial: Trial, *, snapshot: bool, merge: bool) -> None:
    with _step(trial, "snapshot", chosen=snapshot):
        trial.task("snapshots", name="full")
        trial.hosts.wait_idle()
    if trial.writes:
        # Comparing a large disk takes longer, which would give its merge more to copy.
        time.sleep(_WRITING_SECONDS)
    else:
        trial.verify("a snapshot")
    _change(trial)
    with _step(trial, "merge: changes", chosen=merge):
        trial.task("snapshots/full", method="DELETE")
        trial.wait_merged()


def clone(trial: Trial) -> None:
    with _step(trial, "clone"):
        copy = trial.task("clone", name="clone")["vm"]["id"]
        trial.wait_merged()
    trial.verify_and_delete(copy, "a clone")


def check_pools(trial: Trial) -> None:
    with _step(trial, "pool check"):
        report = trial.node.request("pools/check", {})
    if not report["clean"]:
        raise BenchError(f"pool check found problems: {report['findings']}")


def export(trial: Trial) -> None:
    archive = trial.hosts.folder / "export.tar"
    with _step(trial, "export"):
        trial.hosts.download(f"vms/{trial.id}/export", archive)
        trial.wait_merged()
    with _step(trial, "export: import", chosen=trial.state == "stopped"):
        task = trial.hosts.upload("vms/import?name=imported", archive)["task"]
        copy = wait_task(trial.node, task)["vm"]["id"]
    archive.unlink()
    trial.verify_and_delete(copy, "an export and import")


def backup_and_restore(trial: Trial, *, backup: bool, restore: bool) -> None:
    node, place = trial.node, trial.hosts.folder / "backups"
    node.request("backup-targets", {"name": trial.name, "location": str(place), "password": "size"})
    for name in ("full", "increment"):
        with _step(trial, f"backup: {name}", chosen=backup):
            trial.task("backups", target=trial.name)
            trial.wait_merged()
        if name == "full":
            _change(trial)
    trial.verify_and_delete(_restore(trial, chosen=restore), "a backup and restore")
    node.request(f"backup-targets/{trial.name}", method="DELETE")
    shutil.rmtree(place)


def _restore(trial: Trial, *, chosen: bool) -> str:
    """A running VM's counterpart is the live restore, until its copy has ended."""
    node, live = trial.node, chosen and trial.state != "stopped"
    request = {"source": trial.id, "name": "restored", "live": live}
    with contextlib.ExitStack() as stack:
        stack.enter_context(_step(trial, "restore", chosen=chosen and not trial.writes))
        copy = str(run_task(node, f"backup-targets/{trial.name}/restore", request)["vm"]["id"])
        if chosen and trial.writes:
            stack.enter_context(trial.measuring("restore", copy))
        wait("the live restore", lambda: not node.request(f"vms/{copy}")["live_restore"])
        trial.hosts.wait_idle()
    return copy


def _wait_round(what: str, status: Callable[[], Any], since: float) -> None:
    """Wait until a copy, whose *status* may be None, holds a state from after *since*."""
    well_at = time.monotonic()

    def is_copied() -> bool:
        nonlocal well_at
        found = status() or {"copied_at": None, "why": "there is no copy"}
        if not found["why"]:
            well_at = time.monotonic()
        elif time.monotonic() > well_at + _FAILING_SECONDS:
            raise BenchError(f"{what} fails: {found['why']}")
        return bool((found["copied_at"] or 0) > since)

    wait(what, is_copied)


def replicate(trial: Trial) -> None:
    holder = trial.hosts.neighbour

    def set_interval(seconds: int) -> None:
        trial.node.request(f"vms/{trial.id}", {"replicate_seconds": seconds}, method="PATCH")

    def files() -> list[Path]:
        return list(holder.data.glob(f"vm/pool/replicas/{trial.id}/*"))

    def wait_stored(since: float) -> None:
        _wait_round("the replica's round", lambda: trial.show()["replica"], since)
        set_interval(MAX_REPLICATION_INTERVAL_SECONDS)
        wait("the replica's commit", lambda: [one.suffix for one in files()] == [".qcow2"])
        trial.wait_merged()

    def run_round(since: float) -> None:
        set_interval(1)
        wait_stored(since)

    def settle() -> None:
        """Leave no round due that would meet the change, and let the shortest interval pass."""
        run_round(time.time())
        time.sleep(1)

    with _step(trial, "replica: first"):
        set_interval(MAX_REPLICATION_INTERVAL_SECONDS)
        wait_stored(0.0)
    trial.disk.verify(files()[0], "a replica's first round")
    changed_at = _change(trial, settle)
    # Without a flush first, because the VM's start has made a round due.
    with trial.measuring("replica: later"):
        run_round(changed_at)
    trial.disk.verify(files()[0], "a replica's later round")
    set_interval(0)
    wait("the replica's removal", lambda: not holder.request("replicas")["replicas"])


def protect(trial: Trial) -> None:
    node = trial.node

    def set_interval(seconds: int) -> None:
        request = {"site": "dr", "vms": [trial.id], "every_seconds": seconds}
        node.request("site-protections", request)

    def status() -> Any:
        sent = node.request("site-status")["sent"]
        return next((one for one in sent if one["id"] == trial.id), None)

    def has_begun() -> bool:
        tasks = node.request("tasks?state=all")["tasks"]
        return any(one["kind"] == "site.prepare" and one["created_at"] > since for one in tasks)

    def failure() -> Any:
        found = status()
        return found and found | {"why": found["why"] if found["state"] == "failing" else ""}

    with _step(trial, "site round: first"):
        set_interval(MAX_EVERY_SECONDS)
        _wait_round("the site's round", failure, 0.0)
        trial.wait_merged()
    _change(trial)
    wait("the shortest interval", lambda: status()["age_seconds"] >= 1)
    since = time.time()
    with _step(trial, "site round: later"):
        # No call starts a round: this interval makes one due, and the next one prevents another.
        set_interval(math.floor(status()["age_seconds"]))
        wait("the round to begin", has_begun)
        set_interval(MAX_EVERY_SECONDS)
        _wait_round("the site's round", failure, since)
        trial.wait_merged()
    _test_copy(trial)
    node.request("site-protections/remove", {"site": "dr", "vms": [trial.id]})
    trial.hosts.remote.request(f"site-copies/{trial.id}", method="DELETE")
    trial.hosts.wait_idle()


def _test_copy(trial: Trial) -> None:
    """Compare the disk that `site test` makes of the latest round, while it awaits the guest."""
    remote = trial.hosts.remote

    def has_booted() -> bool:
        active = remote.request("tasks?state=active")["tasks"]
        if all(one["id"] != test for one in active):
            raise BenchError(f"site test failed: {remote.request(f'tasks/{test}')}")
        return any(one["progress"]["text"] == "waiting for the guest" for one in active)

    with _step(trial, "site round: test", chosen=trial.state == "stopped"):
        request = {"vms": [trial.id], "timeout_seconds": TIMEOUT_SECONDS}
        test = remote.request("site-copies/test", request)["task"]["id"]
        wait("the site's test", has_booted)
    trial.disk.verify(trial.top_file(remote, "*"), "a site's round")
    remote.request(f"tasks/{test}/cancel", {})
    trial.hosts.wait_idle()


def move(trial: Trial) -> None:
    with _step(trial, "move"):
        trial.task("disks/root/move", pool=OTHER_POOL)
        trial.hosts.wait_idle()
    if trial.show()["disks"][0]["pool"] != OTHER_POOL:
        raise BenchError("the disk was not moved")


def migrate(trial: Trial) -> None:
    peer = trial.hosts.neighbour.peer
    trial.flush()
    plan = trial.node.request(f"vms/{trial.id}/migrate/plan", {"to": peer})
    if plan["seconds"] is None:
        raise BenchError(f"the dry run estimates no duration: {plan}")
    with trial.measuring("migration", estimate_seconds=plan["seconds"]):
        trial.task("migrate", to=peer)
        trial.hosts.wait_idle()
    trial.node = trial.hosts.neighbour


Stage = tuple[Callable[..., None], tuple[str, ...]]
STAGES: tuple[Stage, ...] = (
    (prepare, ("merge",)),
    (snapshot_and_merge, ("snapshot", "merge")),
    (clone, ("clone",)),
    (resize, ("resize",)),
    (check_pools, ("pool-check",)),
    (export, ("export",)),
    (backup_and_restore, ("backup", "restore")),
    (replicate, ("replica",)),
    (protect, ("site-round",)),
    (move, ("move",)),
    (migrate, ("migration",)),
)
"""In their order, with the operations that they measure."""
OPERATIONS = tuple(dict.fromkeys(name for _, names in STAGES for name in names))


def run_stage(stage: Stage, trial: Trial, chosen: frozenset[str]) -> None:
    function, names = stage
    if function is prepare or chosen.intersection(names):
        is_shared = function is prepare or len(names) > 1
        function(trial, **{name: name in chosen for name in names if is_shared})
        trial.verify(" and ".join(names))
