"""No write of a VM's former host, or of a turn's former holder, reaches a shared group."""

import logging

import pytest
import trio

from novacron.orchestration.storage.lvm.lock_outs import LockOuts
from novacron.orchestration.storage.lvm.registration import Registration
from tests.orchestration.storage.lvm.simulation import Service, simulate

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _quiet(caplog):
    caplog.set_level(logging.ERROR, "novacron.failover")


async def faults(world):
    for host in world.hosts.values():
        host.boot()
    await trio.sleep(5)
    world.slow_rate, world.error_rate = 0.01, 0.2
    for _ in range(40):
        if world.violations:
            return
        await trio.sleep(world.random.uniform(0, 15))
        world.inject_fault()


async def faults_and_recovery(world):
    await faults(world)
    world.slow_rate = world.error_rate = 0
    for host in world.hosts.values():
        host.kill()
        world.heal(host, is_busy=False)
    await trio.sleep(90)
    for host in world.hosts.values():
        assert world.target.may_write(host.id) == [True, True]
        await host.change_metadata()


@pytest.mark.parametrize("seed", range(3))
def test_no_late_write_arrives_and_all_hosts_recover(seed):
    world = simulate(faults_and_recovery, seed=seed, vms=3)
    assert world.violations == []
    assert min(len(world.turns), world.counts["takeovers"], world.counts["refused writes"]) > 0


async def nothing(*arguments):
    return ""


async def never_changing(self, unfinished=Service.unfinished):
    return (await unfinished(self))._replace(changing=False)


@pytest.mark.parametrize(
    "guard",
    [
        (LockOuts, "_preempt", nothing),
        (Registration, "_why_not_join", nothing),
        (Service, "unfinished", never_changing),
    ],
    ids=["preemption", "the end of a copy", "the end of a command"],
)
def test_the_oracle_finds_a_late_write_without(guard, monkeypatch):
    monkeypatch.setattr(*guard)
    assert any(simulate(faults, seed=seed, vms=3).violations for seed in range(20))
