"""Processes named by pid and start time."""

from __future__ import annotations

import os
import subprocess

import pytest
import trio

from novacron.vm.qemu.local_processes import is_running, start_time, wait_for_exit


def test_a_zombie_counts_as_ended() -> None:
    process = subprocess.Popen(["/bin/true"])
    try:
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        assert start_time(process.pid) is None
    finally:
        process.wait()
    assert start_time(process.pid) is None


def test_another_process_of_the_same_pid_is_not_the_same() -> None:
    started = start_time(os.getpid())
    assert started is not None
    assert is_running(os.getpid(), started)
    assert not is_running(os.getpid(), started - 1)


@pytest.mark.usefixtures("no_leaks")
async def test_an_end_is_waited_for_and_one_that_was_is_seen() -> None:
    process = await trio.lowlevel.open_process(["/bin/sleep", "1000"])
    started = start_time(process.pid)
    assert started is not None
    with trio.move_on_after(0.05) as scope:
        await wait_for_exit(process.pid, started)
    assert scope.cancelled_caught
    await wait_for_exit(process.pid, started - 1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_exit, process.pid, started)
        process.kill()
    await process.wait()
    await wait_for_exit(process.pid, started)
