"""A listing of many pages takes longer than one attempt may. The clock is virtual."""

import pytest
import trio

from novacron.cluster.state.client import StateClient
from novacron.cluster.state.endpoints import FIRST_ATTEMPT_SECONDS
from novacron.cluster.state.engine import Page
from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Entry, Revision

REVISION = Revision(1, 7)
KEYS = [f"vm/{number:02}" for number in range(20)]


class Voter:
    """Sends one key in each page, and hangs after *pages* of them."""

    def __init__(self, name, pages=None, seconds=FIRST_ATTEMPT_SECONDS / 2):
        self.name, self.pages, self.seconds, self.calls = name, pages, seconds, 0

    async def page(self, prefix, after, at, *, eventual, unchanged):
        self.calls += 1
        if self.pages is not None and self.calls > self.pages:
            await trio.sleep_forever()
        await trio.sleep(self.seconds)
        key = next(one for one in KEYS if one > after)
        return Page((Entry(key, b"", REVISION),), REVISION, key != KEYS[-1])


async def list_keys(voters, **options):
    listing = await StateClient("node", lambda: voters).list("vm/", **options)
    return [entry.key for entry in listing.entries]


async def test_a_voter_that_keeps_sending_pages_is_asked_for_each_once(autojump_clock):
    voters = [Voter("a"), Voter("b"), Voter("c")]
    assert await list_keys(voters) == KEYS
    assert [voter.calls for voter in voters] == [len(KEYS), 0, 0]


async def test_the_next_voter_continues_if_one_hangs_in_the_middle(autojump_clock):
    voters = [Voter("a", pages=5), Voter("b")]
    assert await list_keys(voters) == KEYS
    assert [voter.calls for voter in voters] == [6, len(KEYS) - 5]


async def test_a_voter_that_is_too_slow_leaves_time_for_the_next(autojump_clock):
    assert await list_keys([Voter("a", seconds=0.4), Voter("b", seconds=0.01)], within=6) == KEYS


async def test_pages_do_not_extend_the_callers_deadline(autojump_clock):
    with pytest.raises(StateUnavailableError, match="a timed out"):
        await list_keys([Voter("a")], within=4 * FIRST_ATTEMPT_SECONDS)


async def test_a_patient_listing_ends_only_when_its_pages_stop(autojump_clock):
    voters = [Voter("a", seconds=3)]
    client = StateClient("node", lambda: voters)
    assert [one.key for one in (await client.list_patiently("vm/")).entries] == KEYS
    voters[0] = Voter("a", pages=5)
    with pytest.raises(StateUnavailableError):
        await client.list_patiently("vm/")


async def test_an_attempt_that_the_deadline_cuts_off_does_not_hide_the_cause(autojump_clock):
    class Wiped(Voter):
        async def page(self, *arguments, **options):
            await trio.sleep(self.seconds)
            raise StateUnavailableError("etcd holds no cluster state")

    with pytest.raises(StateUnavailableError, match="no cluster state"):
        await list_keys([Wiped("a", seconds=0.2)], within=0.6)
