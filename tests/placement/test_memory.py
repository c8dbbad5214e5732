"""How physical and measured memory rank hosts, and bound the planner."""

import random
from collections import Counter

import pytest

from novacron.placement.core import Fleet
from novacron.placement.hosts import MEMORY
from novacron.placement.load import Load
from novacron.placement.memory_use import MemoryUse, shortage_mark
from novacron.placement.moves import AUTOMATIC, MANUAL
from novacron.placement.planner import Planner
from novacron.units import GIB
from tests.placement.hosts import filled, host, measured, moves, need, running, steps_of
from tests.placement.test_placing_by_load import chosen
from tests.sampling import share

POLICIES = [(AUTOMATIC, 1), (MANUAL, 1), (MANUAL, 0)]


def overcommitting(name, memory=16, **fields):
    return measured(name, memory=memory, free={MEMORY: 2 * memory * GIB}, **fields)


def use(available, size=16):
    found = MemoryUse(size * GIB, max(available, 0) * GIB)
    return found._replace(needed_bytes=shortage_mark(found, has_tasks=False))


def resident(name, on, size, uses=0.0, *, memory=4, **fields):
    rules = {"resident_bytes": size * GIB}
    return running(name, on, uses, cpus=2, memory=memory, rules=rules, **fields)


def fleet_of(hosts, vms, available, **options):
    """*available* is what each host has left with its VMs, in GiB."""
    hosts = [
        one._replace(memory_use=use(left, one.memory_bytes / GIB))
        for one, left in zip(hosts, available, strict=True)
    ]
    counted = [vm._replace(need=vm.need._replace(resident_bytes=0)) for vm in vms]
    return filled(hosts, counted, **options)


def relief(available, vms, policy=AUTOMATIC):
    hosts = [overcommitting(name) for name in "abc"[: len(available)]]
    steps = steps_of(Planner(fleet_of(hosts, vms, available), vms, policy))
    return [(step.placed.need.name, hosts[step.to].name, step.cause) for step in steps]


@pytest.mark.parametrize("policy", [AUTOMATIC, MANUAL])
def test_the_calmest_host_is_not_overcommitted_beside_an_empty_one(policy):
    hosts = [overcommitting("a", cpus=1), overcommitting("b", cpus=16), overcommitting("c")]
    vms = [running("db", 0, 1, cpus=1, memory=8), running("cache", 1, 0, cpus=1, memory=15)]
    assert moves(hosts, vms, policy) == [("db", "c")]
    assert moves(hosts[:2], vms, policy) == []


def test_a_host_that_is_short_of_memory_ranks_last_but_still_fits():
    pressed, ample = host("a", memory_use=use(0.5)), host("b", memory_use=use(9), load=Load(8))
    assert chosen([pressed._replace(load=Load(0)), ample], need()) == ("b", "memory")
    assert chosen([pressed], need()) == ("a", "room")
    assert chosen([pressed, host("b")], need()) == ("a", "order")


def test_a_vm_counts_with_all_its_memory_until_it_is_measured():
    hosts = [host("a", memory_use=use(6)), host("b", memory_use=use(15))]
    assert chosen(hosts, need(memory=8)) == ("b", "memory")
    assert chosen(hosts, need(memory=8, resident_bytes=GIB)) == ("a", "order")


def test_the_vms_of_a_dry_runs_earlier_steps_take_measured_memory():
    first, second = (overcommitting(name)._replace(memory_use=use(8)) for name in "ab")
    assert Fleet([first, second]).choose(need(memory=4)) == 0
    assert Fleet([first.with_more_vms(1, 0, 4 * GIB), second]).choose(need(memory=4)) == 1


def test_a_drain_takes_a_hosts_reserve_last():
    tight = measured("a", memory=16, free={MEMORY: 3 * GIB}, reserve_bytes=2 * GIB)
    hosts, vm = [tight, measured("b", memory=16)], need(memory=4, uses_reserve=True)
    assert Fleet(hosts).rank(vm) == [0, 1]
    assert Fleet(hosts).rank(vm._replace(spares_reserve=True, slow_links={"id-b"})) == [1, 0]


def test_a_slow_link_counts_after_memory():
    vm = need(memory=8, slow_links={"id-a"})
    assert chosen([host("a"), host("b")], vm) == ("b", "link")
    assert chosen([host("a"), overcommitting("b", 4)], vm) == ("a", "memory")


def test_reports_that_gossip_takes_as_equal_rank_alike():
    draw, ranks = random.Random(1), {}
    for _ in range(300):
        report = use(draw.uniform(0, 12))
        fleet = Fleet([host("a", memory_use=report), host("b", memory_use=use(16))])
        order = [fleet.rank(need(memory=size)) for size in (1, 3, 7)]
        assert ranks.setdefault(report.coarse_available_bytes, order) == order
    assert len({str(order) for order in ranks.values()}) == 4


@pytest.mark.parametrize("policy", [AUTOMATIC, MANUAL])
def test_an_idle_host_under_pressure_loses_the_cheapest_vm_that_ends_it(policy):
    vms = [resident("large", 0, 7, memory=8), resident("mid", 0, 3), resident("tiny", 0, 0.1)]
    assert relief([0.3, 12], vms, policy) == [("mid", "b", "memory")]
    assert relief([1, 12], vms, policy) == []
    assert relief([0.3, 4, 12], vms, policy) == [("mid", "c", "memory")]
    assert relief([0.3, 1.65], vms, policy) == []


def test_memory_pressure_overcommits_a_host_only_if_no_other_has_room():
    vms = [resident("x", 0, 3), resident("idle", 1, 1, memory=15)]
    assert relief([0.3, 14, 8], vms) == [("x", "c", "memory")]
    assert relief([0.3, 14], vms) == [("x", "b", "memory")]


class Scene:
    """A random cluster with overcommit, whose hosts report what their VMs really use."""

    def __init__(self, seed):
        draw = random.Random(seed)
        self.hosts = [
            overcommitting(name, draw.choice([16, 32]), cpus=draw.choice([4, 8]))
            for name in "abcde"
        ]
        self.other = [draw.choice([0.5, 0.5, 6]) for _ in self.hosts]
        self.vms, given = {}, Counter()
        for name in map(str, range(draw.randrange(8, 26))):
            on, memory = draw.choice([0, 0, 0, 1, 1, 2, 3, 4]), draw.choice([1, 2, 4, 8])
            size, load = memory * draw.uniform(0.1, 1), Load(2 * draw.random(), 0.2, 1e5)
            has_room = (given[on] + memory) * GIB <= self.hosts[on].free[MEMORY]
            if has_room and self.available()[on] > size:
                self.vms[name] = resident(name, on, size, load, memory=memory)
                given[on] += memory
        if draw.random() < 0.5:  # Another program takes nearly all that is left.
            self.other[1] += self.available()[1] * 0.98

    def available(self):
        left = [
            one.memory_bytes / GIB - other
            for one, other in zip(self.hosts, self.other, strict=True)
        ]
        for vm in self.vms.values():
            left[vm.host] -= vm.need.resident_bytes / GIB
        return left

    def plan(self, policy, full):
        """Yield each step of a plan with the fleet as it is before the step."""
        fleet = fleet_of(self.hosts, self.vms.values(), self.available(), full=full)
        planner = Planner(fleet, self.vms.values(), policy)
        while step := planner.next_step():
            yield step, fleet
            planner.apply(step)
            self.vms[step.placed.need.name] = step.placed._replace(host=step.to)


def is_within_physical_memory(fleet, vm, index):
    return fleet.used[MEMORY][index] + vm.amounts[MEMORY] <= fleet.hosts[index].memory_bytes


@pytest.mark.parametrize(("policy", "full"), POLICIES)
def test_no_step_overcommits_beside_a_host_with_room_or_causes_pressure(policy, full):
    causes = Counter()
    for seed in range(60):
        scene = Scene(seed)
        for step, fleet in scene.plan(policy, full):
            vm, causes[step.cause] = step.placed.need, causes[step.cause] + 1
            spare = [
                (left * GIB - vm.resident_bytes) / one.memory_bytes
                for left, one in zip(scene.available(), scene.hosts, strict=True)
            ]
            assert spare[step.to] >= 0.1 - 1e-9, seed
            if is_within_physical_memory(fleet, vm, step.to):
                continue
            assert not (policy.only_overload and step.cause == "load"), seed
            for index in set(fleet.rank(vm)) - {step.placed.host}:
                # Rounding takes up to an eighth of what a host has available.
                has_spare = spare[index] >= 0.1 + scene.available()[index] / 8 / 16
                assert not (has_spare and is_within_physical_memory(fleet, vm, index)), seed
    assert min(causes["load"], causes["memory"]) > 10


@pytest.mark.parametrize(("policy", "full"), POLICIES)
def test_a_vm_goes_where_placement_puts_it_unless_that_host_would_gain_too_little(policy, full):
    agreed = 0
    for seed in range(60):
        for step, fleet in Scene(seed).plan(policy, full):
            vm, source = step.placed.need, step.placed.host
            peak = fleet.loads.peaks()[source]
            fleet.remove_vm(vm, source)
            order = [index for index in fleet.rank(vm) if index != source]
            fleet.add_vm(vm, source)
            agreed += order[0] == step.to
            for better in order[: order.index(step.to)]:
                reached = fleet.loads.peaks_with(vm)[better]
                limit = min(policy.limit, peak - 0.05) if full else 0.3
                assert step.cause != "memory", seed
                assert reached > limit or not is_within_physical_memory(fleet, vm, better), seed
    assert agreed > 100


@pytest.mark.parametrize(("policy", "full"), POLICIES)
def test_no_step_repairs_an_earlier_one_and_plans_come_to_rest(policy, full):
    for seed in share(range(60, 100), 3):
        scene, visited = Scene(seed), set()
        for _ in range(12):
            at_start = fleet_of(scene.hosts, scene.vms.values(), scene.available())
            steps = [step for step, _ in scene.plan(policy, full)]
            for step in steps:
                source = step.placed.host
                if full:
                    had_cause = {
                        "load": at_start.loads.peaks()[source] > policy.limit,
                        "memory": at_start.real_memory.missing_bytes()[source] > 0,
                        "allocation": at_start.share(source) > full,
                    }
                    assert had_cause[step.cause], seed
            layout = tuple(vm.host for vm in scene.vms.values())
            if not steps:
                break
            assert layout not in visited, seed
            visited.add(layout)
        assert not steps, seed
