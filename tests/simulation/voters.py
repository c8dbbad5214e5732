"""Stands in for etcd: one history, which a voter serves while it is in touch with a leader.

A leader needs links in both directions to a majority. A voter runs as long as its node's process
exists, also while only that process is frozen. Raft's messages and membership are not simulated.
"""

from __future__ import annotations

import bisect
from collections import Counter

import trio

from novacron.cluster.state.engine import MAX_PAGE_ENTRIES, Outcome, Page
from novacron.cluster.state.errors import StateUnavailableError, StateUnknownError
from novacron.cluster.state.store import (
    LEASE_PREFIXES,
    Change,
    Entry,
    Put,
    Revision,
    revision_compacted_error,
)

EPOCH = 1
ELECTION_SECONDS = (1.0, 3.0)
USUAL_SECONDS = 0.002
REQUEST_TIMEOUT_SECONDS = 7.0
"""After which etcd gives up on a request that no leader has answered."""
LATE_COMMIT_SECONDS = (0.5, 20.0)


class History:
    """The keys with all their changes, and the last request of each writer."""

    def __init__(self):
        self.revision = Revision(EPOCH, 1)
        self.entries = {}
        self.changes = []
        self._numbers = []
        self._writers = {}

    def apply(self, ticket, commits):
        """Return the outcome and the changes that the commits have made."""
        seen, request, made = self._writers.get(ticket.writer) or (Revision(EPOCH, 0), "", None)
        if seen != ticket.seen:
            return Outcome(seen, made if request == ticket.request else None), []
        self.revision = Revision(EPOCH, self.revision.number + 1)
        made = tuple(all(map(self._holds, commit.expected)) for commit in commits)
        changes = [
            Change(one.key, one.value if isinstance(one, Put) else None, self.revision)
            for commit, is_made in zip(commits, made, strict=True)
            for one in commit.changes
            if is_made and (isinstance(one, Put) or one.key in self.entries)
        ]
        _replay(changes, self.entries)
        self.changes += changes
        self._numbers += [self.revision.number] * len(changes)
        self._writers[ticket.writer] = self.revision, ticket.request, made
        return Outcome(self.revision, made), changes

    def _holds(self, expect):
        entry = self.entries.get(expect.key)
        return expect.revision == (None if entry is None else entry.revision)

    def between(self, after, until):
        first, end = (bisect.bisect_right(self._numbers, one.number) for one in (after, until))
        return self.changes[first:end]

    def entries_at(self, revision):
        if revision == self.revision:
            return self.entries
        return _replay(self.between(Revision(EPOCH, 0), revision), {})


def _replay(changes, entries):
    for key, value, revision in changes:
        if value is None:
            del entries[key]
        else:
            entries[key] = Entry(key, value, revision)
    return entries


class Voters:
    def __init__(self, world, hosts):
        self.hosts = hosts
        self.history = History()
        self.leader = None
        self.lost_answers = 0.0
        """The share of commits that are applied, but whose caller is not told."""
        self.late_commits = 0.0
        """The share of commits that are applied many seconds later, even if their voter has died."""
        self.upset_commits = Counter()
        """How many have met each of these two faults."""
        self.stalled_until = 0.0
        self.scheduler, self.random = world.scheduler, world.random("voters")
        self._links, self._trace = world.links, world.trace
        self.engines = {host: VoterEngine(self, host) for host in hosts}
        self._election = None
        self._proposals = []
        world.links.watchers[self._review] = None

    def entries(self, prefix=""):
        """Return the committed values by key."""
        found = self.history.entries.items()
        return {key: entry.value for key, entry in found if key.startswith(prefix)}

    def has_quorum(self):
        """Return whether there is a leader, or will be one after an election."""
        return any(map(self._could_lead, self.hosts))

    def reaches_quorum(self, host):
        """Return whether a node on *host* can use the state now."""
        serving = (one for one in self.hosts if self.engines[one].is_in_touch)
        return any(
            one is host or (one.boot.process.can_run and self._links.connects(host, one))
            for one in serving
        )

    def slow(self, host, seconds):
        """Let the voter on *host* take about *seconds* for each request, as on a busy disk."""
        self.engines[host].request_seconds = seconds

    def stall(self, seconds):
        """Let every request that needs the leader wait, until *seconds* from now."""
        self.stalled_until = self.scheduler.now + seconds

    def heal(self):
        self.lost_answers = self.late_commits = 0.0
        for host in self.hosts:
            self.slow(host, USUAL_SECONDS)

    def commit_seconds(self):
        """Return how long a majority that includes the leader takes to store a commit."""
        engines = [one for one in self.engines.values() if one.is_in_touch]
        times = sorted(one.request_seconds for one in engines)
        return max(times[len(self.hosts) // 2], self.engines[self.leader].request_seconds)

    def propose(self, ticket, commits, on_outcome):
        """Apply the commits now, or else under the next leader, which finds them in its log."""
        if self.leader is None:
            self._proposals.append((ticket, commits, on_outcome))
            return
        outcome, changes = self.history.apply(ticket, commits)
        on_outcome(outcome)
        for engine in self.engines.values():
            engine.notify(changes)
        self._trace.mix(repr(changes))
        if shown := [one for one in changes if not _is_heartbeat(one)]:
            names = (f"{'delete' if one.value is None else 'put'} {one.key}" for one in shown)
            self._trace.record("commit", ", ".join(names), changes=shown, writer=ticket.writer)

    def _runs(self, host):
        return host.can_run and host.boot is not None and host.boot.runs_voter

    def _follows(self, host, leader):
        return self._runs(host) and (host is leader or self._links.connects(host, leader))

    def _could_lead(self, host):
        followers = sum(self._follows(one, host) for one in self.hosts)
        return self._runs(host) and followers > len(self.hosts) // 2

    def _review(self):
        if self.leader is not None and not self._could_lead(self.leader):
            self.leader = None
        if self.leader is None and self._election is None and self.has_quorum():
            seconds = self.random.uniform(*ELECTION_SECONDS)
            self._election = self.scheduler.call_later(seconds, self._elect)
        for host, engine in self.engines.items():
            engine.set_in_touch(self.leader is not None and self._follows(host, self.leader))

    def _elect(self):
        self._election = None
        if candidates := [one for one in self.hosts if self._could_lead(one)]:
            self.leader = self.random.choice(candidates)
            self._review()
            self._trace.record("voters", f"{self.leader.name} is the leader")
            proposals, self._proposals = self._proposals, []
            for proposal in proposals:
                self.propose(*proposal)


def _is_heartbeat(change):
    return change.key.startswith(LEASE_PREFIXES) and change.value not in (None, b"fenced")


class VoterEngine:
    """The ``StateEngine`` of one voter, which only the node on its host calls."""

    def __init__(self, voters, host):
        self._voters, self._history = voters, voters.history
        self.name = f"the etcd of {host.name}"
        self.request_seconds = USUAL_SECONDS
        self.is_in_touch = False
        self._stale = self._history.revision, {}
        self._touch_changed = trio.lowlevel.ParkingLot()
        self._watchers = {}

    @property
    def revision(self):
        return self._history.revision if self.is_in_touch else self._stale[0]

    def set_in_touch(self, is_in_touch):
        if is_in_touch != self.is_in_touch:
            self.is_in_touch = is_in_touch
            self._stale = self._history.revision, dict(self._history.entries)
            for waiters in (self._touch_changed, *self._watchers.values()):
                waiters.unpark_all()

    def notify(self, changes):
        if self.is_in_touch:
            for prefix, waiters in self._watchers.items():
                if waiters and any(one.key.startswith(prefix) for one in changes):
                    waiters.unpark_all()

    def _draw(self, seconds):
        return seconds * (0.5 + self._voters.random.random())

    async def _wait_for_leader(self):
        scheduler = self._voters.scheduler
        if (stall_seconds := self._voters.stalled_until - scheduler.now) > 0:
            await scheduler.sleep(stall_seconds)
        if self.is_in_touch:
            return
        with trio.move_on_after(REQUEST_TIMEOUT_SECONDS):
            while not self.is_in_touch:
                await self._touch_changed.park()
            return
        raise StateUnavailableError(self.name, why="etcd has no leader")

    async def _read(self, read, *, eventual):
        """Call *read* with the entries and their revision, at some moment during the request."""
        sleep = self._voters.scheduler.sleep
        await sleep(self._draw(self.request_seconds / 2))
        if not eventual:
            await self._wait_for_leader()
        revision, entries = (
            (self._history.revision, self._history.entries) if self.is_in_touch else self._stale
        )
        found = read(entries, revision)
        if self.request_seconds > USUAL_SECONDS:
            await sleep(self._draw(self.request_seconds / 2))
        return found

    async def get(self, key, *, eventual):
        return await self._read(lambda entries, now: (entries.get(key), now), eventual=eventual)

    async def page(self, prefix, after, at, *, eventual, unchanged=None):
        def read_page(entries, revision):
            if at is not None and at != revision:
                if at.epoch != EPOCH or at > revision:
                    return None
                entries, revision = self._history.entries_at(at), at
            found = sorted(
                entry
                for key, entry in entries.items()
                if key.startswith(prefix) and key > after
                if unchanged is None or entry.revision <= unchanged
            )
            return Page(tuple(found[:MAX_PAGE_ENTRIES]), revision, len(found) > MAX_PAGE_ENTRIES)

        return await self._read(read_page, eventual=eventual)

    async def apply(self, ticket, commits):
        await trio.lowlevel.checkpoint_if_cancelled()
        await self._wait_for_leader()
        voters, random = self._voters, self._voters.random
        seconds = max(self.request_seconds, voters.commit_seconds())
        is_late = random.random() < voters.late_commits
        is_answer_lost = random.random() < voters.lost_answers
        voters.upset_commits.update(late_commits=is_late, lost_answers=is_answer_lost)
        outcomes, answered = [], trio.Event()

        def answer(outcome):
            if self.is_in_touch and not is_answer_lost:
                outcomes.append(outcome)
                voters.scheduler.call_later(self._draw(seconds / 2), answered.set)

        def reach_leader():
            # A proposal that was on its way when the voter lost touch may have arrived.
            if self.is_in_touch or is_late or random.random() < 0.5:
                voters.propose(ticket, commits, answer)

        delay = random.uniform(*LATE_COMMIT_SECONDS) if is_late else self._draw(seconds / 2)
        voters.scheduler.call_later(delay, reach_leader)
        timer = voters.scheduler.call_later(max(REQUEST_TIMEOUT_SECONDS, 2 * seconds), answered.set)
        await answered.wait()
        timer.cancel()
        if not outcomes:
            raise StateUnknownError(self.name, why="the request timed out")
        return outcomes[0]

    async def watch(self, prefix, after):
        await self._read(lambda entries, revision: None, eventual=True)
        if after.epoch != EPOCH:
            raise revision_compacted_error(prefix, after)
        self._check_in_touch()
        return _Watch(self, prefix, after)

    def _check_in_touch(self):
        if not self.is_in_touch:
            raise StateUnavailableError(self.name, why="etcd has no leader")

    async def changes(self, prefix, after):
        """Wait for changes under *prefix*, and return them with the revision that they reach."""
        while True:
            self._check_in_touch()
            revision = self._history.revision
            changes = self._history.between(after, revision)
            if found := [one for one in changes if one.key.startswith(prefix)]:
                await self._voters.scheduler.sleep(self._draw(self.request_seconds / 2))
                return found, revision
            after = max(after, revision)
            if prefix not in self._watchers:
                self._watchers[prefix] = trio.lowlevel.ParkingLot()
            await self._watchers[prefix].park()


class _Watch:
    def __init__(self, engine, prefix, after):
        self._engine, self._prefix, self._position = engine, prefix, after

    async def next(self):
        found, self._position = await self._engine.changes(self._prefix, self._position)
        return found, self._position

    async def aclose(self):
        """The watch holds no connection."""
