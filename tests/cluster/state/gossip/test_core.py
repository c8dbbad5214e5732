"""The core of gossip, under schedules that lose, repeat and delay its messages."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import msgpack
import pytest

from novacron.cluster.state.errors import StateFullError, StateInvalidError
from novacron.cluster.state.gossip import core, wire
from novacron.cluster.state.gossip.core import GossipReplica, Members
from tests.sampling import share


class World:
    """Replicas, the messages between them, and what each owner really had at each of its versions."""

    def __init__(self, ids, seed=0):
        self.random = Random(seed)
        self.ids = list(ids)
        self.replicas, self.copies, self.written, self.history = {}, {}, {}, {}
        self.on_the_way = []
        for id in ids:
            self.start(id)

    def start(self, id):
        """With nothing in memory, and a clock that may be anywhere."""
        copies = self.copies[id] = {owner: {} for owner in self.ids}
        self.written[id] = {}
        last = {}

        def changed(owner, changes):
            copies[owner] = applied(copies[owner], changes)
            version = self.replicas[id].versions_by_owner().get(owner)
            if version is None:
                return
            if owner == id:
                self.history[id, version] = self.written[id]
            assert copies[owner] == self.history[owner, version], "its owner never had that"
            assert version > last.get(owner, core.ZERO_VERSION)
            last[owner] = version

        self.replicas[id] = GossipReplica(
            id, self.random.randrange(1, 1 << 40), self.random, changed
        )
        self.replicas[id].set_members(Members(self.ids))

    def write(self, id, changes):
        self.written[id] = applied(self.written[id], changes)
        self.replicas[id].write(changes)

    def send(self, source, targets, message, *, request=True):
        self.on_the_way += [(source, target, wire.encode(message), request) for target in targets]

    def tick(self, id):
        replica = self.replicas[id]
        replica.collect_tombstones()
        self.send(id, replica.choose_partners(), replica.build_digest_message())

    def deliver(self, source, target, body, request):
        replica, message = self.replicas[target], wire.decode(body)
        reply = (replica.handle_request if request else replica.handle_response)(source, message)
        if reply is not None:
            self.send(target, [source], reply, request=not request)

    def flush(self, away=""):
        """Returns the bytes that were sent."""
        size = 0
        while self.on_the_way:
            message = self.on_the_way.pop(0)
            size += len(message[2])
            if away not in message[:2]:
                self.deliver(*message)
        return size

    def settle(self, away=""):
        for id in self.ids * 2 * len(self.ids):
            self.tick(id)
            self.flush(away)

    def tombstones(self, id):
        return sum(
            row.value is None
            for owner in self.ids
            for row in self.replicas[id].rows_of_owner(owner)
        )


def applied(values, changes):
    return {key: value for key, value in (values | changes).items() if value is not None}


@pytest.mark.parametrize("seed", share(range(500), 25))
def test_every_copy_is_one_that_its_owner_had_and_all_end_the_same(seed, monkeypatch):
    world = World("abcde", seed)
    random = world.random
    for limit in ("MAX_TOMBSTONES", "MAX_MESSAGE_BYTES", "OWNER_FANOUT"):
        monkeypatch.setattr(core, limit, random.choice([1, getattr(core, limit)]))
    cut = []
    for _ in range(1500):
        id, luck = random.choice(world.ids), random.random()
        if luck < 0.08:
            keys = random.sample("klmnop", 2)
            world.write(id, {key: random.choice([None, random.randbytes(2)]) for key in keys})
        elif luck < 0.14:
            world.tick(id)
        elif luck < 0.18:
            world.send(id, *world.replicas[id].next_push())
        elif luck < 0.185:
            world.start(id)
        elif luck < 0.195:
            cut = [tuple(random.sample(world.ids, 2)) for _ in range(random.randrange(25))]
        elif world.on_the_way:
            message = random.choice(world.on_the_way)
            if random.random() < 0.9:
                world.on_the_way.remove(message)
            if random.random() < 0.9 and message[:2] not in cut:
                world.deliver(*message)
    world.settle()
    for id in world.ids:
        assert (world.copies[id], world.tombstones(id)) == (world.written, 0)


def test_a_tombstone_stays_until_all_have_seen_it_or_there_are_too_many(monkeypatch):
    world = World("abc")
    world.write("a", {"k": b"1", "l": b"1", "m": b"1"})
    world.settle()
    world.write("a", {"k": None})
    world.settle(away="c")
    assert (world.tombstones("a"), world.tombstones("b")) == (1, 1)
    monkeypatch.setattr(core, "MAX_TOMBSTONES", 1)
    world.write("a", {"l": None})
    world.settle(away="c")
    assert (world.tombstones("a"), world.tombstones("b")) == (0, 0)
    world.settle(away="a")
    assert world.copies["c"]["a"] == {"m": b"1"}


def test_nodes_that_agree_send_a_digest_and_others_only_what_has_changed():
    world = World("ab")
    world.write("a", {str(number): bytes(500) for number in range(1000)})
    world.settle()
    world.tick("b")
    assert world.flush() < 100
    world.write("a", {"7": b"new"})
    world.tick("b")
    assert world.flush() < 300
    assert world.copies["b"] == world.written


def test_each_node_has_its_turn_though_none_answers():
    world = World([str(number) for number in range(60)])
    for _ in range(3):
        rounds = [world.replicas["0"].choose_partners() for _ in world.ids]
        assert {len(set(partners)) for partners in rounds} == {3}
        assert set().union(*rounds) == set(world.ids[1:])


def test_the_records_of_a_removed_node_go_and_nobody_brings_them_back():
    world = World("abc")
    world.write("c", {"k": b"1"})
    world.settle()
    world.replicas["a"].set_members(Members("ab"))
    world.settle(away="c")
    assert (world.copies["a"]["c"], world.copies["b"]["c"]) == ({}, {"k": b"1"})


def test_an_owner_at_its_quota_can_still_delete():
    world = World("a")
    world.write("a", {"k": bytes(core.QUOTA_BYTES - 1)})
    with pytest.raises(StateFullError):
        world.replicas["a"].write({"l": b""})
    world.write("a", {"k": None, "l": b""})


def test_a_damaged_message_is_refused_or_read_and_what_newer_releases_add_is_ignored():
    delta = ["b", [5, 2], 0, 0, [["k", b"1", 2, "new"]], "new"]
    body = msgpack.packb({"digest": None, "versions": {"a": [1, 1]}, "deltas": [delta], "new": 1})
    assert wire.decode(body).deltas == [("b", (5, 2), 0, 0, [("k", b"1", 2)])]
    for place in range(len(body)):
        with pytest.raises(StateInvalidError):
            wire.decode(body[:place])
        for byte in b"\x00\x80\x90\xa0\xc0\xc3\xcf\xff":
            replica = GossipReplica("a", 1, Random(0), lambda owner, changes: None)
            replica.set_members(Members("ab"))
            with suppress(StateInvalidError):
                damaged = wire.decode(body[:place] + bytes([byte]) + body[place + 1 :])
                wire.encode(replica.handle_request("b", damaged))
