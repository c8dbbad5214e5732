"""The room that balancing keeps for fail-over."""

import random

import pytest

from novacron.placement.failover_room import FailoverRoom
from novacron.placement.hosts import Demands
from novacron.placement.moves import AUTOMATIC, MANUAL
from tests.placement.hosts import filled, measured, moves, running


def busy_pair(memory):
    return [running("x", 0, 4, memory=memory), running("y", 0, 4, memory=10, movable=False)]


@pytest.mark.parametrize("policy", [AUTOMATIC, MANUAL])
def test_no_move_takes_the_only_room_for_another_hosts_vm(policy):
    hosts = [measured("a"), measured("b"), measured("c", 8)]
    large = running("large", 2, 0, memory=14, movable=False)
    assert moves(hosts, [*busy_pair(4), large], policy) == [("x", "b")]
    protected = large._replace(fails_over=True)
    assert moves(hosts, [*busy_pair(4), protected], policy) == []
    assert moves(hosts, [*busy_pair(2), protected], policy) == [("x", "b")]


def test_the_room_on_a_replicas_holder_is_kept_although_other_hosts_have_some():
    hosts = [measured("a"), measured("b"), measured("c", 8), measured("d", 1)]
    replicated = running("db", 2, 0, memory=14, fails_over=True, replica_on="id-b")
    assert moves(hosts, [*busy_pair(4), replicated]) == [("x", "d")]


def test_only_an_operator_moves_a_vm_onto_its_replica():
    vms = [running("x", 0, 4, fails_over=True, replica_on="id-b"), busy_pair(1)[1]]
    hosts = [measured("a"), measured("b")]
    assert moves(hosts, vms) == []
    assert moves(hosts, vms, MANUAL) == [("x", "b")]


def test_a_cluster_that_lacks_room_already_is_still_balanced():
    hosts = [measured("a"), measured("b"), measured("c", 8, memory=64)]
    huge = running("huge", 2, 0, memory=40, fails_over=True)
    assert moves(hosts, [*busy_pair(4), huge]) == [("x", "b")]


def test_the_shortcut_for_ample_room_agrees_with_placing_every_vm(monkeypatch):
    ample = tight = 0
    for seed in range(150):
        draw = random.Random(seed)
        hosts = [
            measured(
                name, memory=draw.choice([16, 32, 64]), limit=3, labels={"x": draw.choice("112")}
            )
            for name in "abcde"
        ]
        vms = [
            running(
                str(number),
                (on := number % 5),
                cpus=draw.choice([1, 2, 8]),
                memory=draw.choice([1, 2, 8]),
                fails_over=True,
                replica_on=draw.choice([""] * 7 + [hosts[on - 1].id]),
                rules=draw.choice(
                    [
                        {},
                        {"away": {"0", "1", "2"}},
                        {"demands": Demands(labels=frozenset({("x", "1")}))},
                    ]
                ),
            )
            for number in range(draw.randrange(5, 25))
        ]
        stranded = FailoverRoom(filled(hosts, vms), vms).count_stranded()
        with monkeypatch.context() as patch:
            patch.setattr(FailoverRoom, "_has_ample_room", lambda self, lost: False)
            assert FailoverRoom(filled(hosts, vms), vms).count_stranded() == stranded, seed
        ample, tight = ample + (not stranded), tight + bool(stranded)
    assert min(ample, tight) > 20
