"""What a takeover waits for follows from what the former node has published."""

import pytest

from novacron.orchestration.fence.awaited import UNKNOWN_NODE
from novacron.orchestration.fence.hosted import SURRENDER_LABEL, Description, Surrender
from novacron.vm.spec import Taken, Vm, WriteFence

VM = Vm(name="db", memory_bytes=64 << 20)
CUT_OFF = Surrender(why="", lacking=(), to="b", at=0)
FLUSHED = CUT_OFF.model_copy(update={"late_writes": False})
LOCKS, RESET = WriteFence(locks=("new", "old")), WriteFence(reset_seconds=30)
LOCKS_AND_RESET = WriteFence(locks=LOCKS.locks, reset_seconds=30)
ONE_LOCKED = WriteFence(locks=("new",))


def awaited(fence=None, surrender=None, taken=None):
    vm = VM.model_copy(update={"taken": taken})
    published = Description(machine=vm, node="a", fence=fence, surrender=surrender).encode()
    return Description.decode(published).awaited(["old", "new"])


def pending(fence):
    return Taken(node="z", node_name="z", at=0, late_writes=True, awaited=fence)


@pytest.mark.parametrize(
    ("fence", "surrender", "expected"),
    [
        (None, None, None),
        (None, CUT_OFF, WriteFence(copies=("new", "old"), copied_from=("a",))),
        (LOCKS, None, LOCKS),
        (LOCKS, CUT_OFF, LOCKS),
        (LOCKS, FLUSHED, None),
        (RESET, None, RESET),
        (RESET, CUT_OFF, RESET),
        (LOCKS_AND_RESET, CUT_OFF, LOCKS_AND_RESET),
        (ONE_LOCKED, None, ONE_LOCKED),
        (ONE_LOCKED, CUT_OFF, WriteFence(locks=("new",), copies=("old",), copied_from=("a",))),
    ],
)
def test_only_a_cut_off_host_that_nothing_fences_gets_the_copy(fence, surrender, expected):
    assert awaited(fence, surrender) == expected


def test_a_wait_that_has_not_ended_passes_to_the_next_takeover():
    assert awaited(taken=pending(RESET)) == RESET
    assert awaited(LOCKS, FLUSHED, pending(RESET)) == RESET
    assert awaited(LOCKS, taken=pending(RESET)) == LOCKS_AND_RESET
    copy = WriteFence(copies=("old",), copied_from=("z",))
    assert awaited(None, CUT_OFF, pending(copy)).copied_from == ("a", "z")


def test_the_note_of_an_earlier_release_means_a_copy_that_no_host_can_end():
    assert awaited(taken=pending(None)) == WriteFence(
        copies=("new", "old"), copied_from=(UNKNOWN_NODE,)
    )


def test_a_release_that_does_not_know_the_wait_copies_or_refuses():
    vm = VM.model_copy(update={"taken": pending(LOCKS)})
    published = Description.model_validate_json(Description(machine=vm).encode()).machine
    assert published.taken.late_writes
    assert SURRENDER_LABEL in published.where
