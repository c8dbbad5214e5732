"""Simulated processes freeze and die as real ones do, and so do their threads."""

from __future__ import annotations

import contextlib
import gc
import os
import random
import secrets
import socket
import subprocess
import threading
import uuid

import pytest
import trio

from novacron.files.hung_mounts import run_or_abandon
from novacron.pacing import clock, stalls
from tests.simulation.isolation import SimulationError
from tests.simulation.scheduler import ProcessEndedError, current_process
from tests.simulation.world import simulate


def run(scenario, seed=1):
    return simulate(scenario, seed=seed, boot=False)


async def count_steps(steps):
    while True:
        steps.append(trio.current_time())
        await trio.sleep(1)


def test_a_killed_process_runs_neither_finally_nor_shielded_code():
    async def scenario(world):
        seen = []

        async def careful():
            try:
                with trio.move_on_after(5, shield=True):
                    await trio.sleep_forever()
                seen.append("shield")
            finally:
                seen.append("finally")

        async def main():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(careful)
                trio.lowlevel.spawn_system_task(careful)

        victim = world.hosts[0].spawn("victim", main)
        victim.on_exit(lambda: seen.append("exit"))
        await trio.sleep(1)
        victim.kill()
        del victim
        await trio.sleep(60)
        gc.collect()
        return seen

    assert run(scenario) == ["exit"]


@pytest.mark.parametrize("steps", range(1, 10))
def test_a_strike_lets_no_further_step_pass_even_of_a_task_that_is_runnable(steps):
    async def scenario(world):
        done = []

        async def busy():
            while True:
                done.append(None)
                await trio.lowlevel.checkpoint()

        victim = world.hosts[0].new_process("victim")
        strike = world.strike(victim.kill, steps, lambda process, task: process is victim)
        for _ in range(4):
            victim.start_soon(busy)
        await trio.sleep(1)
        return len(done), strike.has_struck

    assert run(scenario) == (steps, True)


def test_a_task_belongs_to_the_process_of_its_nursery_whoever_starts_it():
    async def scenario(world):
        nurseries, steps = [], []

        async def main():
            async with trio.open_nursery() as nursery:
                nurseries.append(nursery)
                await trio.sleep_forever()

        owner = world.hosts[0].spawn("owner", main)
        await trio.sleep(1)
        nurseries[0].start_soon(count_steps, steps)
        await trio.sleep(2.5)
        owner.kill()
        await trio.sleep(10)
        return len(steps)

    assert run(scenario) == 3


def test_a_frozen_process_wakes_with_its_deadlines_passed_once_every_reason_is_lifted():
    async def scenario(world):
        host, steps = world.hosts[0], []
        process = host.spawn("counter", count_steps, steps)
        await trio.sleep(1.5)
        process.freeze()
        host.freeze()
        await trio.sleep(10)
        host.thaw()
        await trio.sleep(10)
        process.thaw()
        await trio.sleep(1.2)
        return [round(one, 1) for one in steps]

    assert run(scenario) == [0, 1, 21.5, 22.5]


def test_only_the_frozen_process_excuses_its_stall():
    async def scenario(world):
        ended = {}

        async def wait():
            with stalls.move_on_after(5):
                await trio.sleep_forever()
            ended[current_process().name] = round(world.now)

        frozen = world.hosts[0].spawn("frozen", wait)
        world.hosts[1].spawn("running", wait)
        await trio.sleep(1)
        frozen.freeze()
        await trio.sleep(20)
        frozen.thaw()
        await trio.sleep(20)
        return ended

    assert run(scenario) == {"n2 running": 5, "n1 frozen": 25}


def test_a_call_into_a_process_ends_with_it():
    async def scenario(world):
        host = world.hosts[0]
        process = host.new_process("server")
        with pytest.raises(ZeroDivisionError):
            await process.call(trio.to_thread.run_sync, divmod, 1, 0)
        world.scheduler.call_later(3, host.power_off)
        for _ in range(2):
            with pytest.raises(ProcessEndedError):
                await process.call(trio.sleep_forever)
        return round(world.now)

    assert run(scenario) == 3


@pytest.mark.parametrize(("fault", "expected"), [("none", [30]), ("freeze", [40]), ("kill", [])])
def test_an_abandoned_thread_acts_late_unless_its_process_is_dead(fault, expected):
    async def scenario(world):
        host, acted, mount_returns = world.hosts[0], [], trio.Event()
        host.thread_gates.append(lambda function, args: mount_returns)

        async def give_up():
            with trio.move_on_after(1):
                await run_or_abandon(lambda: acted.append(round(world.now)))

        process = host.new_process("writer")
        await process.call(give_up)
        await trio.sleep_until(30)
        mount_returns.set()
        {"none": int, "freeze": process.freeze, "kill": process.kill}[fault]()
        await trio.sleep_until(40)
        process.thaw()
        await trio.sleep(1)
        return acted

    assert run(scenario) == expected


def test_a_kill_can_fall_between_a_thread_and_its_caller():
    async def scenario(world):
        file, seen = trio.Path(world.root / "file"), []

        async def write():
            await file.write_text("done")
            seen.append("returned")

        process = world.hosts[0].spawn("writer", write)
        world.strike(process.kill, where=lambda *_: os.path.exists(file))
        await trio.sleep(1)
        return await file.read_text(), seen

    assert run(scenario) == ("done", [])


def test_each_host_has_its_own_clocks():
    async def scenario(world):
        async def read():
            return clock.wall(), clock.boot()

        async def read_all():
            return [await host.new_process("date").call(read) for host in world.hosts]

        before = await read_all()
        await trio.sleep(100)
        world.hosts[1].clock.jump(-3600)
        world.hosts[2].power_off()
        world.hosts[2].power_on()
        pairs = zip(before, await read_all(), strict=True)
        return [(round(new[0] - old[0]), round(new[1] - old[1])) for old, new in pairs]

    assert run(scenario) == [(100, 100), (-3500, 100), (100, 0)]


def test_the_seed_decides_all_that_is_random():
    async def scenario(world):
        order = []

        async def note(number):
            order.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(10):
                nursery.start_soon(note, number)
        drawn = os.urandom(8), uuid.uuid4(), secrets.token_hex(), random.random()
        return order, *drawn, random.Random().random()

    first, again, other = run(scenario, 1), run(scenario, 1), run(scenario, 2)
    assert first == again
    assert all(one != two for one, two in zip(first, other, strict=True))


def test_the_sockets_of_a_killed_process_are_closed():
    async def scenario(world):
        path = str(world.root / "server")
        listener = trio.socket.socket(trio.socket.AF_UNIX)
        await listener.bind(path)
        listener.listen()

        async def hold():
            async with await trio.open_unix_socket(path):
                await trio.sleep_forever()

        client = world.hosts[0].spawn("client", hold)
        accepted, _ = await listener.accept()
        world.scheduler.call_later(5, client.kill)
        with trio.fail_after(10):
            return await accepted.recv(1), round(world.now)

    assert run(scenario) == (b"", 5)


@pytest.mark.parametrize(
    ("escape", "what"),
    [
        (lambda: subprocess.run(["true"]), "a real process"),
        (lambda: threading.Thread(target=int).start(), "a real thread"),
        (lambda: os.kill(os.getpid(), 0), "a real signal"),
        (socket.socket, "a real network socket"),
    ],
)
def test_a_reach_for_the_real_host_ends_the_run_even_if_errors_are_ignored(escape, what):
    async def scenario(world):
        with contextlib.suppress(Exception):
            escape()

    with pytest.raises(SimulationError, match=f"{what} is not simulated"):
        run(scenario)


async def crash():
    raise KeyError("unexpected")


async def spin():
    while True:
        await trio.lowlevel.checkpoint()


@pytest.mark.parametrize(
    ("main", "message"),
    [(crash, "KeyError"), (spin, "run in a loop"), (trio.sleep_forever, "none has a deadline")],
)
def test_a_run_that_cannot_go_on_fails_with_its_seed_and_its_last_events(main, message):
    async def scenario(world):
        world.hosts[0].spawn("faulty", main)
        await trio.sleep_forever()

    with pytest.raises(
        SimulationError, match=f"(?s)seed 7 .*n3: the host is powered on.*{message}"
    ):
        run(scenario, 7)
