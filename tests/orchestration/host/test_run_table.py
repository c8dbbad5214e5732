"""The table of run states: its order, its waits, and the hold of a cluster shutdown."""

import pytest
import trio
from trio.testing import assert_no_checkpoints, wait_all_tasks_blocked

from novacron.orchestration.host import run_state as steps
from novacron.orchestration.host.run_table import RunTable
from novacron.orchestration.host.shutdown_hold import ShutdownHold


def is_launching(state):
    return state.is_launching


def test_a_vm_of_which_nothing_is_known_takes_no_room():
    table = RunTable()
    table.apply("web", steps.waiting_for, "a pool")
    assert table.get("web").waiting == "a pool"
    table.apply("web", steps.waiting_for, "")
    table.apply("db", steps.departed)
    assert table.all() == {}


def test_qemus_are_listed_in_the_order_of_their_launch_until_they_exit():
    table, qemus = RunTable(), {"db": object(), "web": object()}
    table.apply("web", steps.begin_launch)
    for id, qemu in qemus.items():
        table.apply(id, steps.launched, qemu)
    table.apply("db", steps.restarting)
    assert table.guests() == [qemus["db"], qemus["web"]]
    table.apply("db", steps.exited, "killed", 1.0)
    table.apply("web", steps.departed)
    assert table.guests() == [qemus["web"]]


def test_a_launch_ends_with_the_error_of_its_block():
    table = RunTable()
    launch = table.during("web", steps.begin_launch, steps.end_launch)
    with pytest.raises(OSError, match="no QEMU"), launch:
        raise OSError("no QEMU")
    assert table.get("web").is_stopped


async def test_a_wait_for_nothing_lets_no_other_task_run():
    with assert_no_checkpoints():
        await RunTable().wait_while("web", is_launching)


async def test_every_waiter_outlasts_other_changes_and_a_launch_that_follows_at_once():
    table, woken = RunTable(), []

    async def wait():
        await table.wait_while("web", is_launching)
        woken.append(table.get("web").is_stopped)

    async with trio.open_nursery() as nursery:
        with table.during("web", steps.begin_launch, steps.end_launch):
            nursery.start_soon(wait)
            nursery.start_soon(wait)
            await wait_all_tasks_blocked()
            table.apply("web", steps.waiting_for, "a pool")
            await wait_all_tasks_blocked()
        with table.during("web", steps.begin_launch, steps.end_launch):
            await wait_all_tasks_blocked()
            assert not woken
        await wait_all_tasks_blocked()
        assert woken == [True, True]


def test_a_shutdown_holds_each_vm_once_and_releases_them_all():
    table = RunTable()
    hold = ShutdownHold(table)
    table.apply("other", steps.restarting)
    assert hold.add_vms(["web"]) == {"web"}
    assert hold.add_vms(["web", "db"]) == {"db"}
    assert table.get("web").is_held
    assert hold.release_vms() == {"web", "db"}
    assert list(table.all()) == ["other"]
