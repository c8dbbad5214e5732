"""What happens on a real node when one use of a running VM's disks meets another."""

import itertools

import pytest
import trio

from novacron.orchestration.availability.drains.requests import DrainNode
from novacron.orchestration.availability.replication.blocks import ReplicaSender
from novacron.orchestration.backups.requests import AddBackupTarget, CreateBackup
from novacron.orchestration.frame.requests import EditVm, RestartVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.sites.rounds import frames
from novacron.orchestration.sites.rounds.sender import RoundDisplacedError
from novacron.orchestration.sites.rounds.transmission import Transmission
from novacron.orchestration.storage.requests import TakeSnapshot
from novacron.vm.archive import packing
from novacron.vm.backups.writer import BackupWriter
from novacron.vm.errors import VmConflictError
from tests.orchestration.backups.nodes import assert_no_leftovers, disks, migrate
from tests.orchestration.disk_contents import move
from tests.orchestration.networks.reserving import nodes
from tests.orchestration.qemu_host import create, do, until
from tests.orchestration.replicas import hurry, next_round, write
from tests.orchestration.sites.rounds.streams import link_to
from tests.orchestration.sites.rounds.test_vms import equip, idle
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm_names import id_of, vm_named
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow

MEETINGS = {
    "replica": (
        "edit: shares",
        "round: waits",
        *(f"{use}: displaces" for use in ("backup", "export", "launch", "change")),
        *(f"{use}: displaces" for use in ("move", "migration", "drain")),
    ),
    "round": (
        "edit replica round backup export launch change: shares",
        *(f"{use}: displaces" for use in ("move", "migration", "drain")),
    ),
    "backup": (
        "edit replica round backup export launch change: shares",
        "move migration: refused",
        "drain: displaces",
    ),
    "export": (
        "edit replica round backup export launch change: shares",
        "move migration drain: refused",
    ),
    **dict.fromkeys(
        ("launch", "change", "move"),
        (
            "edit: refused",
            "replica round backup export launch change: waits",
            "move migration: waits",
            "drain: waits",
        ),
    ),
}
"""By the use that is under way: the newcomers, and what each of them does."""


class Uses:
    """Each use of the VM db, from its request to its end."""

    def __init__(self, here, there):
        self.here, self.there, self._copies = here, there, there.copies
        self._numbers = itertools.count()
        # Two backups to one target take turns, and so do two rounds to one site.
        self._targets, self._sites = (itertools.cycle(("one", "two")) for _ in range(2))

    def step_of(self, use):
        """Return the owner and the name of a function that *use* calls while it has the disks."""
        return {
            "replica": (ReplicaSender, "send"),
            "round": (Transmission, "send"),
            "backup": (BackupWriter, "store_files"),
            "export": (packing, "export"),
            "launch": (self.here.power, "stop"),
            "change": (self.here.overlays, "reconciled_guest"),
            "move": (self.here.overlays, "reconciled_guest"),
        }[use]

    async def run(self, use):
        try:
            return await getattr(self, use)() or "done"
        except RoundDisplacedError:
            return "cancelled"
        except VmConflictError:
            return "refused"

    async def is_planned(self, use):
        """Return whether the dry run of a drain or a migration says that the VM would leave."""
        if use == "drain":
            [planned] = (await self.here.drains.plan(DrainNode()))[0]["moves"]
            return planned["node"] is not None
        request = MigrateVm(vm="db", to=self.there.context.own.name)
        try:
            plan = await self.here.migration.dry_run(request, patient=False)
        except VmConflictError:
            return False
        return all(check["fits"] for check in plan["checks"])

    async def replica(self):
        await next_round(self.here)

    async def round(self):
        id, site = vm_named(self.here.inventory, "db").id, next(self._sites)
        async with link_to(self._copies.copy(site, "", id)) as link:
            await self.here.sender.send(link, id, site)

    async def backup(self):
        request = CreateBackup(vm="db", target=next(self._targets))
        task = await self.here.backups.creation.create(request, "test")
        return (await self.here.tasks.wait_ended(task.id)).state

    async def export(self):
        assert [chunk async for chunk in self.here.exports.send(id_of(self.here, "db"), "test")]

    async def edit(self):
        await self.here.vms.edit(EditVm(vm="db", description=str(next(self._numbers))))

    async def launch(self):
        await do(self.here, self.here.commands.restart, RestartVm(vm="db", force=True))

    async def change(self):
        request = TakeSnapshot(vm="db", name=f"s{next(self._numbers)}")
        await do(self.here, self.here.snapshots.create, request)

    async def move(self):
        await move(self.here, "local")

    async def migration(self):
        await migrate(self.here, self.there.context.own.name)
        self.here, self.there = self.there, self.here

    async def drain(self):
        task = await self.here.drains.drain(DrainNode(), "test")
        if error := (await self.here.tasks.wait_ended(task.id)).error:
            assert "db is being" in error["why"]
            raise VmConflictError(error["what"])
        self.here, self.there = self.there, self.here


class Stall:
    """Holds up the next call of a function."""

    def __init__(self, owner, name, patch):
        self.reached, self.released, self.was_cancelled = trio.Event(), trio.Event(), False
        original = getattr(owner, name)

        async def stalled(*arguments, **options):
            if not self.reached.is_set():
                self.reached.set()
                try:
                    await self.released.wait()
                except trio.Cancelled:
                    self.was_cancelled = True
                    raise
            return await original(*arguments, **options)

        patch.setattr(owner, name, stalled)


@pytest.fixture
async def uses(new_data_directory, tmp_path, monkeypatch):
    monkeypatch.setattr(frames, "SILENCE_SECONDS", 1200.0)
    isolate_restic(tmp_path, monkeypatch)
    async with nodes("ab", new_data_directory, tmp_path) as members:
        a, b = (member.parts for member in members)
        for name, parts in (("one", a), ("two", b)):
            equip(parts)
            location = str(quick_repository(tmp_path / name))
            target = AddBackupTarget(name=name, location=location, password=PASSWORD)
            await a.backups.targets.add(target)
        await create(a, "db", restart="no", replicate_seconds=3600)
        yield Uses(a, b)
        await b.copies.aclose()


async def meet(uses, holder, newcomers, verdict, patch):
    results = {}

    async def run(key, use):
        results[key] = await uses.run(use)

    if holder == "replica":
        await next_round(uses.here)
    stall = Stall(*uses.step_of(holder), patch)

    def count_tasks():
        """Without those that an earlier newcomer may add late."""
        late = ("site.prepare", "backup.prepare")
        return sum(task["kind"] not in late for task in uses.here.tasks.list())

    async with trio.open_nursery() as nursery:
        if holder == "replica":
            await hurry(uses.here)
        else:
            nursery.start_soon(run, "holder", holder)
        await stall.reached.wait()
        for use in {"drain", "migration"}.intersection(newcomers):
            assert await uses.is_planned(use) == (verdict != "refused")
            assert not stall.was_cancelled
        if verdict == "waits":
            for use in newcomers:
                queued = count_tasks()
                nursery.start_soon(run, use, use)
                if use not in ("replica", "round"):  # These may wait without a task.
                    await until(lambda n=queued: count_tasks() > n, f"a {use} task")
            await trio.sleep(1)
            assert results == {}
        else:
            for use in newcomers:
                await run(use, use)
        assert stall.was_cancelled == (verdict == "displaces")
        stall.released.set()
    if holder != "replica":
        assert results.pop("holder") == ("cancelled" if verdict == "displaces" else "done")
    assert results == dict.fromkeys(newcomers, "refused" if verdict == "refused" else "done")


@pytest.mark.parametrize("holder", MEETINGS)
async def test_a_newcomer_shares_waits_displaces_or_is_refused(uses, holder, monkeypatch):
    for number, meeting in enumerate(MEETINGS[holder], 1):
        print(holder, "meets", meeting)
        newcomers, verdict = meeting.split(": ")
        await write(uses.here, f"write -P {number} {number * 64}k 4k")
        written = disks(uses.here)
        with monkeypatch.context() as patch, trio.fail_after(4 * DEADLINE):
            await meet(uses, holder, newcomers.split(), verdict, patch)
        await idle(uses.here)
        assert disks(uses.here) == written
    async with uses.here.replication.interrupted(vm_named(uses.here.inventory, "db").id):
        await assert_no_leftovers(uses.here)
