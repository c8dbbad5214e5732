"""A real client's heartbeats through a voter that answers slowly, in simulated time."""

from contextlib import suppress
from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.fence.core import HEARTBEAT_SECONDS, LEASE_SECONDS
from novacron.cluster.fence.heartbeat import FENCED, Heartbeat
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.engine import Outcome
from novacron.cluster.state.errors import StateError, StateUnavailableError
from novacron.cluster.state.store import Entry, Revision
from novacron.orchestration.fence.engine import RETRY_SECONDS

KEY = "beat/node"


class Voter:
    """Applies a request at once, by etcd's rules for tickets, and responds after *seconds*."""

    name = "voter"

    def __init__(self):
        self.seconds, self.entry, self.written_at = 0.0, None, []
        self._number, self._writers = 1, {}

    def write(self, value):
        self._number += 1
        self.entry = Entry(KEY, value, Revision(1, self._number))
        self.written_at.append(trio.current_time())

    async def get(self, key, *, eventual):
        found = self.entry, Revision(1, self._number)
        await trio.sleep(self.seconds)
        return found

    async def apply(self, ticket, commits):
        [commit] = commits
        request, outcome = self._writers.get(ticket.writer, ("", Outcome(Revision(1, 0), None)))
        if ticket.seen == outcome.revision:
            is_made = commit.expected[0].revision == (self.entry and self.entry.revision)
            if is_made:
                self.write(commit.changes[0].value)
            else:
                self._number += 1
            outcome = Outcome(Revision(1, self._number), (is_made,))
            self._writers[ticket.writer] = ticket.request, outcome
        elif request != ticket.request:
            outcome = outcome._replace(made=None)
        await trio.sleep(self.seconds)
        return outcome


def heartbeat_of(voter, fenced=lambda: None):
    return Heartbeat(StateClient("node", lambda: [voter]), "node", fenced, trio.current_time)


async def lose_a_response(voter, heart):
    await heart.send()
    voter.seconds = 100
    with pytest.raises(StateError):
        await heart.send()


@pytest.mark.parametrize("seconds", [0.5, 1.0, 1.3, 1.6, 1.9])
@pytest.mark.parametrize("method", ["send", "prolong", "restart"])
async def test_a_node_catches_up_with_a_voter_that_stays_slow(method, seconds, autojump_clock):
    voter = Voter()
    heart = heartbeat_of(voter)
    await lose_a_response(voter, heart)
    if method == "restart":
        heart, method = heartbeat_of(voter), "send"
    voter.seconds = seconds
    while (began := trio.current_time()) < 60:
        pause = RETRY_SECONDS
        with suppress(StateError):
            await getattr(heart, method)()
            pause = HEARTBEAT_SECONDS
        await trio.sleep_until(began + pause)
    assert heart.lease.seconds_left(began) > 0
    gaps = [later - earlier for earlier, later in pairwise([*voter.written_at, began])]
    assert max(gaps) <= LEASE_SECONDS


@pytest.mark.parametrize(("method", "is_renewed"), [("send", True), ("prolong", False)])
async def test_a_fence_after_a_lost_response_is_noticed_or_kept(method, is_renewed, autojump_clock):
    voter, noticed = Voter(), []
    heart = heartbeat_of(voter, lambda: noticed.append(voter.entry.value))
    await lose_a_response(voter, heart)
    voter.seconds = 0
    voter.write(FENCED)
    await getattr(heart, method)()
    assert noticed == [FENCED] * is_renewed
    assert (voter.entry.value != FENCED) is is_renewed


async def test_a_dead_voter_does_not_take_all_the_time_after_a_short_outage(autojump_clock):
    voter = Voter()

    def after_the_outage(get):
        async def get_or_fail(key, *, eventual):
            if trio.current_time() < 1:
                raise StateUnavailableError("the network is unreachable")
            return await get(key, eventual=eventual)

        return get_or_fail

    async def hang(key, *, eventual):
        await trio.sleep_forever()

    dead = SimpleNamespace(name="dead", get=after_the_outage(hang))
    voter.get = after_the_outage(voter.get)
    store = StateClient("node", lambda: [dead, voter])
    heart = Heartbeat(store, "node", lambda: None, trio.current_time)
    await heart.send()
    assert heart.lease.seconds_left(trio.current_time()) > 0
