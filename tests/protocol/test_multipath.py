"""A stream on two paths, in simulated time: nothing is lost or doubled, and only a dead path goes."""

from __future__ import annotations

import math
import random
from collections import deque
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from novacron.protocol.codes import ViolationError
from novacron.protocol.multipath import (
    HEADER,
    MAX_DATA_BYTES,
    PROBE,
    STEADY_SECONDS,
    WINDOW_BYTES,
    Multipath,
    PathName,
    PathState,
)

NAMES: tuple[PathName, ...] = ("first", "second")
STEP = 0.02


class Wire:
    """One direction of a TCP connection: a cut delays its bytes, and loses none."""

    def __init__(self, sender: PathState, receiver: PathState) -> None:
        self.sender, self.receiver = sender, receiver
        self.chunks: deque[tuple[float, bytes]] = deque()
        self.is_cut = False
        self.delay = 0.0
        self.bytes_per_step = math.inf
        self.sent = 0


class Pair:
    """Two ends, numbered 0 and 1; a wire has its path's name and its sender's number."""

    def __init__(self, probe_seconds: float = 0.5) -> None:
        self.now = 0.0
        self.ends = (Multipath(), Multipath())
        self.wires: dict[tuple[PathName, int], Wire] = {}
        self.read = (bytearray(), bytearray())
        self.stalled_until = [0.0, 0.0]
        self.is_reading = True
        for end in self.ends:
            end.probe_seconds = probe_seconds
        for name in NAMES:
            self.connect(name)
        self.run(0.1)

    def connect(self, name: PathName) -> None:
        near, far = (end.attach(name, self.now) for end in self.ends)
        self.wires[name, 0], self.wires[name, 1] = Wire(near, far), Wire(far, near)

    def cut(self, name: PathName, senders: tuple[int, ...] = (0, 1), is_cut: bool = True) -> None:
        for sender in senders:
            self.wires[name, sender].is_cut = is_cut

    def up(self) -> list[list[str]]:
        return [sorted(name for name, one in end.paths.items() if one.is_up) for end in self.ends]

    def active(self) -> list[str]:
        return [end.active.name for end in self.ends if end.active is not None]

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP)):
            self.now += STEP
            for number, end in enumerate(self.ends):
                if self.now >= self.stalled_until[number]:
                    self._turn(number, end)

    def _turn(self, number: int, end: Multipath) -> None:
        for name in NAMES:
            wire = self.wires[name, 1 - number]
            room = wire.bytes_per_step
            while wire.chunks and not wire.is_cut and wire.chunks[0][0] <= self.now and room > 0:
                at, data = wire.chunks.popleft()
                if len(data) > room:
                    wire.chunks.appendleft((at, data[int(room) :]))
                    data = data[: int(room)]
                room -= len(data)
                end.receive(wire.receiver, data, self.now)
        if self.is_reading:
            self.read[number].extend(end.read(WINDOW_BYTES, self.now))
        if self.now >= end.next_deadline():
            end.tick(self.now)
            assert end.next_deadline() > self.now
        for name in NAMES:
            wire = self.wires[name, number]
            while end.paths.get(name) is wire.sender and (data := end.take_output(wire.sender)):
                wire.chunks.append((self.now + wire.delay, data))
                wire.sent += 1


BOTH_UP = [["first", "second"]] * 2
FAULTS = list(product(NAMES, [(0, 1), (0,), (1,)]))


@pytest.mark.parametrize(("name", "senders"), FAULTS)
@pytest.mark.parametrize("phase", [0.0, 0.2, 0.4])
def test_both_ends_drop_an_idle_path_that_is_cut_in_any_direction(
    name: PathName, senders: tuple[int, ...], phase: float
) -> None:
    pair = Pair()
    pair.run(1 + phase)
    pair.cut(name, senders)
    pair.run(0.9)
    assert pair.up() == BOTH_UP
    pair.run(0.9)
    assert pair.up() == [[one for one in NAMES if one != name]] * 2


@pytest.mark.parametrize(("name", "senders"), FAULTS)
def test_a_request_and_its_response_pass_a_cut_although_the_paths_are_rarely_probed(
    name: PathName, senders: tuple[int, ...]
) -> None:
    pair = Pair(probe_seconds=50)
    pair.run(3)
    pair.cut(name, senders)
    pair.ends[0].write(b"request", pair.now)
    pair.run(0.9)
    assert pair.read[1] == b"request"
    pair.ends[1].write(b"response", pair.now)
    pair.run(0.9)
    assert pair.read[0] == b"response"
    pair.cut(name, senders, is_cut=False)
    pair.run(1)
    assert pair.read == (b"response", b"request")


def test_a_node_that_finds_a_path_dead_makes_its_idle_peer_find_out() -> None:
    pair = Pair(probe_seconds=50)
    pair.run(3)
    pair.cut("second")
    pair.ends[0].probe_soon()
    pair.run(1.6)
    assert pair.up() == [["first"]] * 2


def test_a_path_that_returns_is_used_again_once_it_is_steady() -> None:
    pair = Pair(probe_seconds=50)
    pair.cut("first")
    pair.ends[0].probe_soon()
    pair.run(4)
    pair.connect("first")
    pair.run(STEADY_SECONDS - 0.1)
    assert (pair.up(), pair.active()) == ([["second"]] * 2, ["second"] * 2)
    pair.run(0.3)
    assert (pair.up(), pair.active()) == (BOTH_UP, ["first"] * 2)


def test_a_path_that_is_not_yet_steady_takes_over_if_the_other_fails() -> None:
    pair = Pair()
    pair.cut("first")
    pair.run(2)
    pair.cut("second")
    pair.ends[0].write(b"waiting", pair.now)
    pair.run(3)
    assert pair.ends[0].silent_seconds(pair.now) > 2
    pair.connect("first")
    pair.run(1.3)
    assert (pair.read[1], pair.up()) == (b"waiting", [["first"]] * 2)


@pytest.mark.parametrize("who", [0, 1])
def test_a_node_that_stalls_loses_no_path_and_gets_one_probe_on_each(who: int) -> None:
    pair = Pair()
    for seconds in (0.7, 3, 20):
        pair.stalled_until[who] = pair.now + seconds
        pair.ends[1 - who].write(b"x", pair.now)
        pair.run(seconds - STEP)
        assert len(pair.wires["second", 1 - who].chunks) <= 2  # The other is an answer.
        pair.run(1)
        assert (pair.up(), pair.active()) == (BOTH_UP, ["first"] * 2)


def test_a_peer_that_stalls_between_its_two_answers_loses_no_path() -> None:
    pair = Pair()
    pair.cut("first", (1,))
    while not pair.ends[0].paths["first"].overtaken:
        pair.run(STEP)
    pair.stalled_until[1] = pair.now + 10
    pair.run(10)
    pair.cut("first", (1,), is_cut=False)
    pair.run(1)
    assert pair.up() == BOTH_UP


@pytest.mark.parametrize(("first", "second"), [(1.5, 1.5), (2.0, 2.3), (0.0, 0.3), (0.3, 0.0)])
def test_slow_paths_stay_up(first: float, second: float) -> None:
    pair = Pair()
    for (name, _), wire in pair.wires.items():
        wire.delay = first if name == "first" else second
    for _ in range(60):
        pair.ends[0].write(b"x", pair.now)
        pair.run(0.5)
        assert pair.up() == BOTH_UP


def test_a_path_stays_up_while_much_data_delays_its_probes() -> None:
    pair = Pair()
    for wire in pair.wires.values():
        wire.bytes_per_step = 10_000
    data = random.Random(1).randbytes(WINDOW_BYTES // 2)
    pair.ends[0].write(data, pair.now)
    for _ in range(20):
        pair.run(0.5)
        assert pair.up() == BOTH_UP
    assert pair.read[1] == data


def test_data_travels_on_one_path_and_waits_for_a_reader() -> None:
    pair = Pair()
    pair.is_reading = False
    assert pair.ends[0].write(bytes(WINDOW_BYTES + 1), pair.now) == WINDOW_BYTES
    pair.run(5)
    assert pair.ends[0].write(b"x", pair.now) == 0
    assert pair.wires["second", 0].sender.next_offset <= 0
    pair.is_reading = True
    pair.run(0.1)
    assert pair.ends[0].write(b"x", pair.now) == 1
    assert pair.up() == BOTH_UP


def test_the_last_bytes_and_the_end_pass_a_cut_that_nobody_has_noticed() -> None:
    pair = Pair()
    pair.cut("first")
    pair.ends[0].write(b"goodbye", pair.now)
    pair.run(0.1)
    pair.ends[0].end()
    pair.run(0.1)
    assert (pair.read[1], pair.ends[1].has_peer_ended) == (b"goodbye", True)


@pytest.mark.parametrize(
    ("record", "said"),
    [
        (HEADER.pack(32, 0, 0, 0), "invalid record"),
        (HEADER.pack(0, 0, 0, MAX_DATA_BYTES + 1), "invalid record"),
        (HEADER.pack(PROBE, 1, 0, 0), "not sent"),
        (HEADER.pack(0, 0, 1, 1) + b"x", "gap"),
        (
            b"".join(
                HEADER.pack(0, 0, offset, MAX_DATA_BYTES) + bytes(MAX_DATA_BYTES)
                for offset in range(0, WINDOW_BYTES, MAX_DATA_BYTES)
            ),
            "window",
        ),
    ],
    ids=["flags", "length", "acknowledgement", "gap", "window"],
)
def test_an_invalid_record_is_a_violation(record: bytes, said: str) -> None:
    end = Multipath()
    with pytest.raises(ViolationError, match=said):
        end.receive(end.attach("first", 0), record, 0)


STEPS = st.tuples(
    st.sampled_from(["write", "write", "cut", "mend", "redial", "stall", "trickle"]),
    st.sampled_from(NAMES),
    st.integers(0, 1),
    st.integers(1, 40_000),
    st.sampled_from([0.0, 0.04, 0.3, 0.8, 2.0]),
)


@settings(max_examples=60, deadline=None)
@given(st.lists(STEPS, max_size=25))
def test_every_byte_arrives_once_and_in_order_whatever_befalls_the_paths(
    steps: list[tuple[str, PathName, int, int, float]],
) -> None:
    pair, written, source = Pair(), (bytearray(), bytearray()), random.Random(0)
    for what, name, who, size, seconds in steps:
        if what == "write":
            data = source.randbytes(size)
            written[who].extend(data[: pair.ends[who].write(data, pair.now)])
        elif what == "redial":
            pair.connect(name)
        elif what == "stall":
            pair.stalled_until[who] = pair.now + size / 10_000
        elif what == "trickle":
            pair.wires[name, who].bytes_per_step = size
        else:
            pair.cut(name, (who,), is_cut=what == "cut")
        pair.run(seconds)
        assert all(written[1 - one].startswith(pair.read[one]) for one in (0, 1))
    pair.cut("first")
    pair.connect("second")
    pair.run(7)
    assert pair.read == written[::-1]
