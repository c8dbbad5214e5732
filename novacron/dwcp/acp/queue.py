"""The queue controller: sets a link's pacing rate so that no queue builds on its path. Pure.

A queue shows as an RTT above the minimum RTT. The pacing rate follows the delivery rate, corrected
by the queue's distance from a small target: above the target it is lower, so that the queue drains
before anything is lost; below it is higher, and grows faster the longer no queue appears.

Sources: proportional response to delay, and faster growth after several intervals without a queue,
are from TIMELY (Mittal et al., SIGCOMM 2015). A smaller target for faster links, which makes
competing transfers converge, is Swift's flow scaling (Kumar et al., SIGCOMM 2020). Initial and
periodic slowdowns to measure the minimum RTT are from LEDBAT++ (draft-irtf-iccrg-ledbat-plus-plus).
The windowed minimum RTT and the competitive mode are from Copa (Arun and Balakrishnan, NSDI 2018).
"""

from __future__ import annotations

import enum
from collections import deque
from math import inf, log
from typing import Final

from novacron.record import Record

LEAST_TARGET: Final = 0.15
MOST_TARGET: Final = 0.8
"""Bounds of the target queueing delay, in minimum RTTs, for fast and slow links. Both keep the
smoothed RTT below twice the minimum."""
MIDDLE_BPS: Final = 10e6
"""The rate at which the target is half the minimum RTT."""
TARGET_SLOPE: Final = 0.12
"""Decrease of the target, in minimum RTTs, per e-fold increase of the rate. Of transfers that share
a queue the faster one backs off first; a steeper slope converges sooner."""
SHORTEST_PATH: Final = 0.001
"""Links with a lower minimum RTT are not paced. Their samples are dominated by bursts and timer
noise, and a rate that backed off would never recover (measured: half of a 200 Mbit/s, 0.4 ms path
lost). ECN marking keeps queues short there."""
TARGET_FLOOR: Final = 0.0025
"""Smaller delays come from bursts and host timers, not from the path's queue."""
RESPONSE: Final = 3
"""Steps (an interval or an RTT, whichever is longer) in which a queue is corrected. Samples are up
to two steps old, so a faster response would oscillate."""
DEEPEST_CUT: Final = 0.4
"""Fraction of the rate, per interval."""
STEEPEST_GROWTH: Final = 0.25
GENTLE_GROWTH: Final = 0.01
"""Fraction of the rate, per interval, while the queue is below its target."""
PATIENCE: Final = 5
"""Steps without a queue after which growth accelerates."""
BINDING: Final = 0.85
"""Ratio of delivery rate to pacing rate above which pacing is what limits the link."""
HEADROOM: Final = 1.5
"""Cap on the pacing rate as a multiple of the delivery rate, so that it can limit at once."""
SLOW_SHARE: Final = 0.25
"""Fraction of the rate in the initial slowdown, when a standing queue may hide the minimum RTT.
Later slowdowns only need to drain this link's own queue."""
DRAIN_SHARE: Final = 0.5
CONTESTED: Final = 0.65
"""If backing off cuts delivery to this fraction and the queue remains, other flows fill it."""
ALONE_GETS: Final = 1.15
"""Minimum ratio of delivery rate to pacing rate while an uncontested queue drains."""
YIELDED: Final = 0.8
"""The pacing rate must have fallen to this fraction; otherwise the path itself slowed down."""
STAYS: Final = 0.7
"""A queue that has shrunk below this fraction of its peak is already draining."""
BEST_LASTS: Final = 20.0
REGAINED: Final = 0.4
"""Fraction of the best rate at which regaining ends. Half is fair against one other flow, and
samples lag by one RTT, in which the window doubles."""
LONGEST_REGAIN: Final = 2.0
FIRST_PROBE: Final = 4.0
LAST_PROBE: Final = 15.0
"""Bounds of the interval between probes for competing flows."""
PROBE_SHARE: Final = 0.6
"""Fraction of the rate that is sent during a probe."""
PROBE_STEPS: Final = 4
LONGEST_PROBE: Final = 1.0
ALONE: Final = 0.75
"""Fraction of the expected drain that a probe must see to rule out competing flows. With one other
flow at the same rate it sees half."""
FREE_AFTER: Final = 2.0
"""Time with no queue and delivery below the pacing rate after which more streams may help."""
CALM: Final = 1.0
"""Time without a queue after which competing flows are considered gone."""
SHORTEST: Final = 0.001
WEIGHT: Final = 0.4
"""Weight of the newest sample in the smoothed delivery rate."""
LONGEST_START: Final = 3.0
"""Limit on start-up. A link that started among other flows may never see an empty queue."""
LEAST_PACE: Final = 16 * 1024
"""Below this, too few ACKs arrive to show that the queue has drained."""
HISTORY: Final = 32

WINDOW: Final = 10.0
"""How long the minimum RTT stays valid; paths change about this often."""
BELIEVED: Final = 2 * WINDOW
CONTESTED_BELIEVED: Final = 6 * WINDOW
NEAR: Final = 1.3
"""The kernel's minimum RTT expires unless a smoothed RTT comes within this factor of it in time:
other flows may keep the queue full for a while, but the route may also have changed."""
SAME: Final = 1.05
"""An RTT within this factor of the minimum confirms that minimum."""
LONGEST_DRAIN: Final = 0.5
MOST_NOISE: Final = 0.003
"""RTT above the kernel's minimum that is attributed to bursts and busy hosts, not to a queue.
Backing off for it would never recover, and a queue under 5 ms is harmless (CoDel, RFC 8289, 4.4).
"""


class LeastRtt:
    """A windowed filter for the minimum RTT of a path.

    The value is the lowest smoothed RTT in the window, capped slightly above the kernel's minimum.
    That one is exact, but expires if no smoothed RTT comes close to it for several windows.
    """

    def __init__(self) -> None:
        self._smoothed: deque[tuple[float, float]] = deque()
        """A monotonic queue of (time, RTT): only samples that can still become the minimum."""
        self._kernel = 0.0
        self._near_at = 0.0
        """When an RTT near the kernel's minimum was last seen."""
        self.seen_at = 0.0
        """When the minimum RTT was last confirmed."""

    @property
    def value(self) -> float:
        smoothed = self._smoothed[0][1] if self._smoothed else 0.0
        return min(self._kernel + MOST_NOISE, smoothed) if self._kernel else smoothed

    def take(self, now: float, smoothed: float, kernel: float, believed: float) -> None:
        """Add an RTT sample; *kernel* is the kernel's minimum RTT, or 0 if unknown."""
        while self._smoothed and self._smoothed[-1][1] >= smoothed:
            self._smoothed.pop()
        self._smoothed.append((now, smoothed))
        # The margin is for the slowdown that is due when the window ends.
        while self._smoothed[0][0] < now - WINDOW - 2 * LONGEST_DRAIN:
            self._smoothed.popleft()
        if kernel <= 0 or smoothed <= kernel * NEAR:
            self._near_at = now
        self._kernel = kernel if now - self._near_at <= believed else 0.0
        if smoothed <= self.value * SAME:
            self.seen_at = now

    def touch(self, now: float) -> None:
        """Record that the minimum RTT was just measured again."""
        self.seen_at = now

    def forget(self) -> None:
        self._smoothed.clear()
        self._kernel = 0.0


class State(enum.StrEnum):
    START = "start"
    """Not paced: congestion control probes for the rate."""
    SLOW = "slow"
    """Briefly slowed down to measure the minimum RTT."""
    HOLD = "hold"
    """Paced, so that the queue stays at its target."""
    CONTEST = "contest"
    """Other flows fill the queue: not paced, competing with them."""
    PROBE = "probe"
    """Briefly slowed down to detect whether other flows still fill the queue."""
    OFF = "off"
    """Fairness is greedy: queueing delay is ignored."""


class Sample(Record):
    """Send-side measurements of a link over one interval."""

    seconds: float
    delivered_bytes: int
    """Bytes acknowledged by TCP, including frame headers."""
    smoothed_rtt: float
    """The median over the streams that sent, in seconds; 0 if unknown."""
    least_rtt: float
    """The lowest RTT that any stream has measured, in seconds."""


class Verdict(Record):
    pace_bps: int
    """Bytes per second over all streams; 0 for no limit."""
    senders: int
    """The number of streams to send on; 0 for all."""
    loss_based: bool
    """Use loss-based congestion control."""
    regain: bool
    """Run slow start first, to regain the bandwidth yielded before competition was detected."""
    binding: bool
    """Pacing or competition limits the link, so more streams would not help."""


class Change(Record):
    at: float
    """Seconds since the link began to send."""
    state: State
    pace_bps: int
    why: str


class QueueController:
    """Computes a link's pacing from its queueing delay; call :meth:`observe` each interval.

    Args:
      fairness: ``dwcp.acp.fairness``: how to compete with flows that fill the queue. ``transfer``:
        as one flow. ``flow``: as one flow per stream. ``greedy``: never back off on delay.
    """

    def __init__(self, fairness: str) -> None:
        self._fairness = fairness
        self.state = State.OFF if fairness == "greedy" else State.START
        self.history: deque[Change] = deque(maxlen=HISTORY)
        self.rtt = 0.0
        self.target = 0.0
        """Seconds of queueing delay."""
        self._now = 0.0
        self._least = LeastRtt()
        self._shrinks = False
        """The queue shrank in the last interval."""
        self._step = 0.0
        """Seconds until a rate change shows in the samples."""
        self._newest = 0.0
        """The delivery rate of the last interval, in bytes per second."""
        self._rate = 0.0
        """The smoothed delivery rate; the path's capacity while there are no competing flows."""
        self._share = 0.0
        """The rate from which the pacing rate is derived."""
        self._pace = 0.0
        self._paces: deque[tuple[float, float]] = deque(maxlen=64)
        """Recent (start time, pacing rate) pairs."""
        self._over = 0
        """Consecutive intervals with the queue above its target."""
        self._empty_for = 0.0
        """Seconds without a queue."""
        self._began = 0.0
        self._free_for = 0.0
        """Seconds for which neither pacing nor the path has limited the link."""
        self._until = 0.0
        """When the current timed state ends."""
        self._episode: _Episode | None = None
        self._probe_every = FIRST_PROBE
        self._probe_at = 0.0
        self._best = 0.0
        """The best recent delivery rate, in bytes per second."""
        self._regain_until = 0.0
        self._regain_from = 0.0
        """Data delivered before this time was still sent on all streams."""
        self._left_at = -inf
        """When competition last ended. If it resumes soon (a flow that empties a short queue on
        each loss), the next probe is delayed."""
        self._left_rate = 0.0
        self._look_at = 0.0
        self._look: tuple[float, float] | None = None
        """The time and queueing delay at which the probe took effect."""

    @property
    def least_rtt(self) -> float:
        """The minimum RTT in seconds; 0 before the first sample."""
        return self._least.value

    @property
    def queue(self) -> float:
        """The current queueing delay in seconds."""
        return max(0.0, self.rtt - self._least.value)

    def observe(self, sample: Sample) -> Verdict:
        self._now += sample.seconds
        if self.state is State.OFF or sample.smoothed_rtt <= 0 or sample.seconds < SHORTEST:
            return self.verdict()
        self._measure(sample)
        if 0 < sample.least_rtt < SHORTEST_PATH:
            self._leave_alone()
            return self.verdict()
        match self.state:
            case State.START:
                self._start()
            case State.SLOW:
                self._slow()
            case State.HOLD:
                self._hold(sample.seconds)
            case State.CONTEST:
                self._contest()
            case State.PROBE:
                self._probe()
        return self.verdict()

    def verdict(self) -> Verdict:
        contested = self.state in (State.CONTEST, State.PROBE)
        alone = contested and self._fairness == "transfer"
        paced = self.state in (State.HOLD, State.SLOW, State.PROBE)
        return Verdict(
            pace_bps=max(int(self._pace), LEAST_PACE) if paced else 0,
            senders=1 if alone else 0,
            loss_based=alone,
            regain=alone and self._regain_until > self._now,
            binding=contested
            or self.state is State.SLOW
            or (self.state is State.HOLD and self._free_for < FREE_AFTER),
        )

    def rest(self) -> None:
        """Discard the rate and RTT estimates after an idle period."""
        if self.state in (State.OFF, State.START):
            return
        self._least.forget()
        self._rate = self._share = self._pace = 0.0
        self._over = 0
        self._began = self._now
        self._enter(State.START, "the link was idle")

    def _leave_alone(self) -> None:
        if self.state is not State.START or not self.history:
            self._pace = 0.0
            self._began = self._now
            self._enter(State.START, f"not paced: the minimum RTT is below {_ms(SHORTEST_PATH)}")

    # Measurement -------------------------------------------------------------------------------

    def _measure(self, sample: Sample) -> None:
        contested = self.state in (State.CONTEST, State.PROBE)
        self._shrinks = sample.smoothed_rtt < self.rtt
        self.rtt = sample.smoothed_rtt
        believed = CONTESTED_BELIEVED if contested else BELIEVED
        self._least.take(self._now, sample.smoothed_rtt, sample.least_rtt, believed)
        self._newest = sample.delivered_bytes / sample.seconds
        self._rate += WEIGHT * (self._newest - self._rate) if self._rate else self._newest
        if not contested:
            self._best = max(self._rate, self._best * (1 - sample.seconds / BEST_LASTS))
        self.target = target_delay(self._rate, self._least.value)
        self._step = max(sample.seconds, self.rtt)
        if self.queue > self.target:
            self._over += 1
        else:
            self._over = 0
        self._empty_for = self._empty_for + sample.seconds if self._is_empty() else 0.0

    def _is_empty(self) -> bool:
        return self.queue < self.target / 2

    def _binds(self) -> bool:
        return self._rate >= BINDING * self._pace

    # States ------------------------------------------------------------------------------------

    def _start(self) -> None:
        # One interval above the target may be noise, unless it is far above.
        if self._over >= 2 or self.queue > 2 * self.target:
            self._share = self._rate
            why = f"queueing delay reached {_ms(self.queue)}: bottleneck rate found"
        elif self._now - self._began >= LONGEST_START:
            why = "no queue seen yet: slowing down to measure the minimum RTT"
        else:
            return
        self._share = self._rate
        self._slow_down(SLOW_SHARE, 4 * self._step, why)

    def _slow_down(self, share: float, seconds: float, why: str) -> None:
        self._pace = self._share * share
        self._until = self._now + min(seconds, LONGEST_DRAIN)
        self._enter(State.SLOW, why)

    def _slow(self) -> None:
        if self._now < self._until:
            return
        self._least.touch(self._now)
        self._rate = self._share  # the slowdown's delivery rate is not the path's
        self._pace = self._share
        self._empty_for = 0.0
        self._episode = None
        self._enter(State.HOLD, f"the minimum RTT is {_ms(self._least.value)}")

    def _hold(self, seconds: float) -> None:
        free = self._is_empty() and not self._binds()
        self._free_for = self._free_for + seconds if free else 0.0
        if self._contested():
            return
        if self._now - self._least.seen_at >= WINDOW:
            self._slow_down(
                DRAIN_SHARE,
                self._step + 2 * self.queue + seconds,
                "measuring the minimum RTT again",
            )
            return
        error = self.target - self.queue
        change = max(error / (RESPONSE * self._step), -DEEPEST_CUT)
        if self._over:
            # With a queue, the delivery rate is this link's share of the path, unless the queue is
            # shrinking because the link under-sent, as in BBR's ProbeRTT (200 ms every 10 s).
            if not (self._shrinks and self._newest < CONTESTED * self._pace_then()):
                self._share += WEIGHT * (self._newest - self._share)
        elif self._binds():
            # Without a queue, a lower delivery rate may just be a briefly busy host, and a pacing
            # rate that followed it would not recover.
            self._share = max(self._share, self._rate)
            waited = self._empty_for / self._step
            change = max(change * max(1.0, waited - PATIENCE), GENTLE_GROWTH)
        else:
            # Something else limits the link; keep the pacing rate close to the delivery rate.
            change = 0.0
            self._share = max(min(self._share, HEADROOM * self._best), LEAST_PACE)
        self._pace = self._share * (1 + min(change, STEEPEST_GROWTH))
        self._paces.append((self._now, self._pace))

    def _contested(self) -> bool:
        """Enter ``CONTEST`` and return True if backing off did not drain the queue."""
        if self._over == 0:
            self._episode = None
            return False
        if self._episode is None:
            # Against a flow that empties the queue on each loss, merge short episodes.
            before = self._left_rate if self._now - self._left_at < 2 * LAST_PROBE else 0.0
            self._episode = _Episode(max(self._rate, before))
        episode = self._episode
        episode.queue = max(episode.queue, self.queue)
        if self._shrinks and self._newest > ALONE_GETS * self._pace_then():
            # Delivery exceeds sending: this link's own queue is draining at the path's rate.
            episode.rate, episode.followed_at = self._newest, inf
        elif (
            self._rate >= CONTESTED * episode.rate
            or self._pace_then() > YIELDED * episode.rate
            or self.queue < STAYS * episode.queue
        ):
            episode.followed_at = inf
        else:
            episode.followed_at = min(episode.followed_at, self._now)
        if self._now - episode.followed_at < 2 * self._step:
            return False
        again = self._now - self._left_at < 2 * LAST_PROBE
        self._probe_every = LAST_PROBE if again else FIRST_PROBE
        self._probe_at = self._now + self._probe_every
        self._regain_until = self._now + LONGEST_REGAIN
        self._regain_from = self._now + 3 * self._step
        self._episode = None
        self._enter(
            State.CONTEST,
            f"queueing delay stayed at {_ms(self.queue)} while the link slowed from {_mbit(episode.rate)} to {_mbit(self._rate)}: other flows fill the queue",
        )
        return True

    def _pace_then(self) -> float:
        """Return the pacing rate at which the last interval's delivered data was sent."""
        then = self._now - self._step - self.rtt
        while len(self._paces) > 1 and self._paces[1][0] <= then:
            self._paces.popleft()
        return self._paces[0][1] if self._paces else inf

    def _contest(self) -> None:
        if self._now >= self._regain_from and self._newest >= REGAINED * self._best:
            self._regain_until = 0.0
        if self._empty_for >= CALM:
            self._share = self._rate
            self._leave("the queue stayed empty")
        elif self._now >= self._probe_at:
            self._share = self._rate
            self._pace = self._share * PROBE_SHARE
            self._until = self._now + min(PROBE_STEPS * self._step, LONGEST_PROBE)
            self._look = None
            self._look_at = self._now + self._step
            self._enter(State.PROBE, "probing for competing flows")

    def _probe(self) -> None:
        """Evaluate a probe: without competing flows, the queue drains by what is not sent."""
        if self._look is None and self._now >= self._look_at:
            self._look = self._now, self.queue
        if self._look is not None and self._now >= self._until:
            at, queue = self._look
            due = (1 - PROBE_SHARE) * (self._now - at)
            if due > 0 and queue - self.queue >= ALONE * min(due, queue):
                self._leave(f"queueing delay fell by {_ms(queue - self.queue)} in the probe")
                return
            self._rate = self._share
            self._probe_every = min(2 * self._probe_every, LAST_PROBE)
            self._probe_at = self._now + self._probe_every
            self._enter(State.CONTEST, f"other flows cause {_ms(self.queue)} of queueing delay")
        elif self.queue <= self.target:
            self._leave("the queue drained in the probe")

    def _leave(self, why: str) -> None:
        self._rate = self._pace = self._share
        self._empty_for = 0.0
        self._episode = None
        self._left_at, self._left_rate = self._now, self._share
        self._enter(State.HOLD, f"{why}: no competing flows")

    def _enter(self, state: State, why: str) -> None:
        self.state = state
        self.history.append(Change(self._now, state, self.verdict().pace_bps, why))


class _Episode:
    """A period in which the queue stays above its target."""

    def __init__(self, rate: float) -> None:
        self.rate = rate
        """The delivery rate when the period began."""
        self.queue = 0.0
        """The peak queueing delay."""
        self.followed_at = inf
        """Since when the delivery rate has followed the pacing rate down."""


def target_delay(rate_bps: float, least_rtt: float) -> float:
    """Return the target queueing delay in seconds."""
    share = 0.5 - TARGET_SLOPE * log(max(rate_bps, 1.0) / MIDDLE_BPS)
    return max(min(max(share, LEAST_TARGET), MOST_TARGET) * least_rtt, TARGET_FLOOR)


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:.1f} ms"


def _mbit(rate_bps: float) -> str:
    return f"{rate_bps * 8 / 1e6:.1f} Mbit/s"
