"""Each copy of a running VM's disks obeys its own freeze setting, and reports what the thaw said."""

import contextlib

import pytest
import trio

from novacron.cli.task_progress import with_notes
from novacron.orchestration.backups.requests import RestoreBackup
from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.storage.requests import CloneVm, TakeSnapshot
from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.qemu.freeze import FilesystemFreezer
from novacron.vm.qemu.guest_agent import GuestAgent
from novacron.vm.settings import FREEZE_SETTINGS
from tests.orchestration.backups import test_views
from tests.orchestration.backups.nodes import back_up, listed, migrate
from tests.orchestration.qemu_host import boot_with_disk, create, do, shell, until
from tests.orchestration.replicas import next_round
from tests.orchestration.sites.rounds import test_vms as rounds
from tests.vm.qemu.freezing_agent import HOLD_EXPIRED, FreezingAgent
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow
thick = test_views.thick

WINDOWS_AGENT = """
port=/dev/$(basename $(dirname $(grep -l guest_agent /sys/class/virtio-ports/*/name)))
sleep 1; killall qemu-ga; sleep 1
exec <>$port >&0
status=thawed
while :; do
  read -r line || { usleep 20000; continue; }
  case $line in
    *sync-delimited*) printf '\\377{"return": %s}\\n' $(echo "$line" | tr -cd 0-9) ;;
    *fsfreeze-status*) echo '{"return": "'$status'"}' ;;
    *fsfreeze-freeze*) status=frozen; echo '{"return": 2}' ;;
    *fsfreeze-thaw*) [ $status = frozen ] && cat /tmp/expired || echo '{"return": 0}'; status=thawed ;;
    *) echo '{"return": "imitated"}' ;;
  esac
done
"""


@contextlib.asynccontextmanager
async def imitated_agent(parts, monkeypatch):
    async def has_agent():
        return True

    guest = parts.power.guest_of(vm_named(parts.inventory, "db"))
    path = guest.directory / "fake"
    with contextlib.chdir(guest.directory):  # The whole path may be too long for a socket.
        async with FreezingAgent().listening(path.name) as agent:
            freezer = FilesystemFreezer(GuestAgent(path, "db"), guest.directory, "db")
            monkeypatch.setattr(guest, "freezer", freezer)
            monkeypatch.setattr(guest, "has_agent", has_agent)
            yield agent


async def only(parts, setting, *, is_on):
    """Give one setting that value, and the others the opposite."""
    values = {name: is_on == (name == setting) for name in FREEZE_SETTINGS}
    assert not (await parts.vms.edit(EditVm(vm="db", **values)))["restart_needed"]


@pytest.mark.parametrize("reads_views", [False, True])
async def test_each_copy_obeys_its_setting_and_the_thaw(a, b, request, monkeypatch, reads_views):
    if reads_views:
        request.getfixturevalue("thick")
    for parts in (a, b):
        rounds.equip(parts)
    vm, names = await create(a, "db"), iter("pqrstu")

    async def backup():
        result = await back_up(a)
        return result["backup"]["frozen"], result.get("warning", "")

    def of_task(kind):
        result = max((one for one in a.tasks.list("all") if one["kind"] == kind), key=created)
        return result["result"]["frozen"], result["result"].get("warning", "")

    def created(task):
        return task["created_at"]

    async def site_round():
        sent = await rounds.send(a, copy)
        return sent.frozen, of_task("site.prepare")[1]

    async def export():
        async for _ in a.exports.send(vm.id, "test"):
            pass
        return of_task("vm.export.prepare")

    async def clone():
        result = await do(a, a.clones.clone, CloneVm(vm="db", name=next(names)))
        return result["frozen"], result.get("warning", "")

    async def snapshot():
        wanted = TakeSnapshot(vm="db", name=next(names), memory=False)
        return None, (await do(a, a.snapshots.create, wanted)).get("warning", "")

    copies = {backup: "freeze_backups", site_round: "freeze_sites"}
    copies |= {} if reads_views else dict.fromkeys((export, clone, snapshot), "freeze_backups")
    async with contextlib.aclosing(b.copies), imitated_agent(a, monkeypatch) as agent:
        copy = b.copies.copy("dr", "", vm.id)
        for make, setting in copies.items():
            await only(a, setting, is_on=True)
            assert await make() == (None if make is snapshot else True, ""), make
            await rounds.idle(a)
            agent.answers["thaw"] = HOLD_EXPIRED
            is_frozen, warning = await make()
            assert not is_frozen, make
            assert "couldn't hold writes" in warning, make
            await rounds.idle(a)
            await only(a, setting, is_on=False)
            agent.verbs.clear()
            is_frozen, warning = await make()
            assert (bool(is_frozen), warning, agent.verbs, agent.frozen) == (False, "", [], 0), make
            await rounds.idle(a)


async def test_a_replica_obeys_its_setting_and_logs_a_failed_freeze(a, monkeypatch, caplog):
    await create(a, "db", replicate_seconds=3600)
    async with imitated_agent(a, monkeypatch) as agent:
        await next_round(a)
        await only(a, "freeze_replicas", is_on=True)
        agent.answers["thaw"] = HOLD_EXPIRED
        await next_round(a)
        await until(lambda: "couldn't hold writes" in caplog.text)
        await only(a, "freeze_replicas", is_on=False)
        agent.verbs.clear()
        await next_round(a)
        assert agent.verbs == []


async def test_the_settings_follow_a_clone_a_restore_and_a_migration(a, b):
    await create(a, "db", start=False, freeze_backups=False, freeze_sites=False)
    await back_up(a)
    await do(a, a.clones.clone, CloneVm(vm="db", name="clone"))
    await do(a, a.clones.clone, CloneVm(vm="db", name="alone", isolated=True))
    await do(a, a.backups.restores.restore, RestoreBackup(target="vault", source="db", name="back"))
    await migrate(a, "b")
    for parts, name in (a, "clone"), (a, "alone"), (a, "back"), (b, "db"):
        vm = vm_named(parts.inventory, name)
        assert [getattr(vm, one) for one in FREEZE_SETTINGS] == [False, True, False], name


async def test_a_backup_is_not_frozen_if_windows_could_not_hold_writes(a):
    guest = a.power.guest_of(await boot_with_disk(a, "db"))
    assert "warning" not in await back_up(a)
    refusal = f'{{"error": {{"class": "GenericError", "desc": "{HOLD_EXPIRED}"}}}}'
    for name, text in ("expired", refusal), ("agent", WINDOWS_AGENT):
        await shell(a, f"cat >/tmp/{name} <<'END'\n{text}\nEND", "db")
    await shell(a, "setsid sh /tmp/agent </dev/null >/dev/null 2>&1 &", "db")
    with trio.fail_after(DEADLINE):
        while not (await guest.agent.ping() and await is_imitated(guest)):
            await trio.sleep(0.2)

    result = await back_up(a)
    assert "couldn't hold writes" in with_notes("", {"result": result})
    assert [one["frozen"] for one in await listed(a)] == [True, False]
    assert await guest.agent.call("guest-fsfreeze-status") == "thawed"
    await guest.freezer.check_thawed()


async def is_imitated(guest):
    with contextlib.suppress(VmUnresponsiveError):  # The real agent has just been ended.
        return await guest.agent.call("guest-info") == "imitated"
