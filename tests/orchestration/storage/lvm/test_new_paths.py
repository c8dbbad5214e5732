"""A path that logs in anew is registered without a quorum, and lets no preempted host back in."""

import pytest
import trio

from novacron.orchestration.storage.lvm import fence_core, path_watch
from novacron.orchestration.storage.lvm.new_paths import LEARN_SECONDS, NewPaths
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.lvm.service import reservation_commands
from tests.orchestration.storage.lvm.test_fence_stories import BOTH, NEITHER, hang, run, story

NOTICE = fence_core.notice_of(fence_core.tag_of("a"))


async def hang_under_notice(world, a):
    """Return the event that lets the registration of a's new path reach the array."""
    a.is_cut_off = True
    reached, release = hang(world, a, "register")
    world.target.log_in_again("ap1")
    await reached.wait()
    return release


@story()
async def test_a_host_without_a_quorum_registers_each_new_session(world, a, b, c):
    a.is_cut_off = True
    for path in world.target.paths_of("a"):
        world.target.log_in_again(path)
        await trio.sleep(20)
        assert world.target.may_write("a") == BOTH
    assert NOTICE not in world.target.keys.values()


@story()
async def test_a_changed_path_ends_the_wait_for_the_cluster_state(world, a, b, c):
    waiting = trio.Event()

    async def never_respond(*arguments):
        waiting.set()
        await trio.sleep_forever()

    a.group.own.records.standing = never_respond
    await waiting.wait()
    world.target.log_in_again("ap1")
    a.group.own.note_changed_paths()
    await trio.sleep(1)
    assert world.target.may_write("a") == BOTH


@story(vms=1)
async def test_a_host_that_is_preempted_after_its_look_registers_nothing(world, a, b, c):
    a.is_cut_off = True
    reached, release = hang(world, a, "replace")
    world.target.log_in_again("ap1")
    await reached.wait()
    await b.take_over("vm0")
    release.set()
    await trio.sleep(60)
    assert world.target.may_write("a") == NEITHER


async def take_over_under_notice(world, a, b, c):
    release = await hang_under_notice(world, a)
    try:
        await b.take_over("vm0")
    except VmUnavailableError as exc:
        world.refusal = exc
    a.kill()
    release.set()
    await trio.sleep(60)


def test_a_notice_holds_a_takeover_up(monkeypatch):
    world = run(take_over_under_notice, vms=1)
    assert world.violations == []
    assert "pool unlock san a --node-is-off" in world.refusal.remedy

    async def as_multipathd_does(self, key, path):
        return True

    monkeypatch.setattr(NewPaths, "_give_notice", as_multipathd_does)
    assert run(take_over_under_notice, vms=1).violations


@story(vms=1)
async def test_a_takeover_goes_ahead_once_the_notice_has_ended(world, a, b, c):
    release = await hang_under_notice(world, a)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(b.take_over, "vm0")
        await trio.sleep(1)
        release.set()
    await trio.sleep(60)
    assert world.target.may_write("a") == NEITHER


@story()
async def test_an_operators_word_ends_a_notice_and_a_living_host_then_withdraws(world, a, b, c):
    release = await hang_under_notice(world, a)
    await b.group.turns.confirm_off("a")
    await b.group.lock_outs.lock_out("a")
    release.set()
    await trio.sleep(30)
    assert world.target.may_write("a") == NEITHER


@pytest.mark.parametrize("has_new_session", [False, True])
def test_a_restarted_node_ends_its_notice_only_after_the_registration(has_new_session):
    async def restart(world, a, b, c):
        release = await hang_under_notice(world, a)
        a.kill()
        if has_new_session:
            world.target.log_in_again("ap0")
        a.boot(is_busy=False)
        await trio.sleep(60)
        assert NOTICE in world.target.keys.values()
        release.set()
        await trio.sleep(60)
        assert NOTICE not in world.target.keys.values()
        world.heal(a)
        await trio.sleep(20)
        assert world.target.may_write("a") == BOTH

    run(restart)


@story()
async def test_a_host_of_an_earlier_release_makes_new_paths_wait_for_a_quorum(world, a, b, c):
    c.kill()
    records = c.group.own.records
    seen = await records.standing(c.group.own.tag)
    await records.replace(seen, seen.value.model_copy(update={"heeds_notices": False}))
    await trio.sleep(2 * LEARN_SECONDS)
    a.is_cut_off = True
    world.target.log_in_again("ap1")
    await trio.sleep(60)
    assert world.target.may_write("a") == [True, False]
    world.heal(a)
    await trio.sleep(20)
    assert world.target.may_write("a") == BOTH

    c.boot(is_busy=False)
    await trio.sleep(2 * LEARN_SECONDS)
    a.is_cut_off = True
    world.target.log_in_again("ap1")
    await trio.sleep(20)
    assert world.target.may_write("a") == BOTH


def test_nothing_is_registered_while_nothing_changes(monkeypatch):
    async def idle(world, a, b, c):
        sent = []
        monkeypatch.setattr(reservation_commands, "_change", lambda *one, **_: sent.append(one))
        await trio.sleep(300)
        assert sent == []

    run(idle)


def test_the_watch_sees_a_new_session_under_the_same_name(tmp_path, monkeypatch):
    monkeypatch.setattr(path_watch, "BLOCK_DEVICES", tmp_path)
    path, watch = tmp_path / "dm-0" / "slaves" / "sdb", path_watch.PathWatch()
    assert not watch.has_changed("dm-0")
    path.parent.mkdir(parents=True)
    for session in (1, 2):
        path.unlink(missing_ok=True)
        path.symlink_to(f"../session{session}/sdb")
        assert [watch.has_changed("dm-0") for _ in range(2)] == [True, False]
