"""A QEMU that is busy is waited for; one that hangs is not, whatever its vCPUs do."""

import contextlib
import signal
import subprocess
import sys
from functools import partial

import pytest
import trio

from novacron.vm.qemu.activity import SAMPLE_INTERVAL_SECONDS, wait_while_active
from novacron.vm.qemu.local_processes import sample_threads
from tests.clocks import resume
from tests.vm.lockstep import advance_after_work, hide_ticks

WORKER = """
import pathlib, sys, threading, time
def work():
    pathlib.Path("/proc/thread-self/comm").write_text(sys.argv[1])
    print(flush=True)
    while True:
        time.sleep(0.02)
threading.Thread(target=work).start()
"""


@contextlib.contextmanager
def process_with_active_thread(name):
    with subprocess.Popen([sys.executable, "-c", WORKER, name], stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            yield process
        finally:
            process.kill()


async def test_a_working_thread_extends_the_wait(mock_clock, monkeypatch):
    hide_ticks(monkeypatch)
    answered = trio.Event()

    async def answer_late():
        while trio.current_time() < 2.5:
            await advance_after_work(
                mock_clock, SAMPLE_INTERVAL_SECONDS, lambda: sample_threads(process.pid).counter
            )
        answered.set()

    with process_with_active_thread("live_migration") as process:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer_late)
            assert await wait_while_active(
                answered, partial(sample_threads, process.pid), stall_seconds=1.2
            )
        resume(mock_clock)
        assert not await wait_while_active(
            trio.Event(), partial(sample_threads, process.pid), 0.2, max_seconds=0.5
        )


@pytest.mark.parametrize(("thread", "stopped"), [("CPU 0/KVM", False), ("live_migration", True)])
async def test_neither_a_vcpu_nor_a_stopped_thread_extends_it(thread, stopped):
    with process_with_active_thread(thread) as process, trio.fail_after(50):
        if stopped:
            process.send_signal(signal.SIGSTOP)
        assert not await wait_while_active(
            trio.Event(), partial(sample_threads, process.pid), stall_seconds=0.2
        )
    assert sample_threads(process.pid).counter == 0
