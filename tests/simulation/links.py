"""The network between the hosts: delay, loss and cuts in each direction, as TCP shows them."""

from __future__ import annotations

from collections import deque

USUAL_DELAY_SECONDS = 0.0003
RETRANSMIT_SECONDS = 0.2
MAX_RETRANSMISSIONS = 6
MAX_SECONDS_AFTER_CUT = 3.0
"""A connection that has waited through a cut resumes at its next retransmission."""


class Links:
    def __init__(self, world):
        self._world, self._random = world, world.random("links")
        self.scheduler = world.scheduler
        self._cuts = set()
        self._degraded = {}
        self.watchers = {}
        """The keys are called whenever a link, a host or a node has failed or recovered."""

    def cut(self, source, target):
        """Drop all packets from the host *source* to *target*, but not those in return."""
        self._cuts.add((source, target))
        self.notify()

    def isolate(self, host):
        others = [one for one in self._world.hosts if one is not host]
        self._cuts.update(pair for other in others for pair in ((host, other), (other, host)))
        self.notify()

    def degrade(self, source, target, *, delay_seconds=USUAL_DELAY_SECONDS, loss=0.0):
        """Delay the packets from *source* to *target*, and lose the share *loss* of them."""
        self._degraded[source, target] = delay_seconds, loss

    def mend(self, source, target):
        self._cuts.discard((source, target))
        self._degraded.pop((source, target), None)
        self.notify()

    def heal(self):
        self._cuts.clear()
        self._degraded.clear()
        self.notify()

    def notify(self):
        for watcher in list(self.watchers):
            watcher()

    def is_cut(self, source, target):
        return (source, target) in self._cuts

    def carries(self, source, target):
        """Return whether a packet gets from one host's kernel to the other's."""
        return source.can_run and target.can_run and (source, target) not in self._cuts

    def connects(self, one, other):
        return self.carries(one, other) and self.carries(other, one)

    def usual_delay(self, source, target):
        return self._degraded.get((source, target), (USUAL_DELAY_SECONDS,))[0]

    def delay(self, source, target):
        """Draw the time that one message takes, with the retransmissions of lost packets."""
        seconds, loss = self._degraded.get((source, target)) or (USUAL_DELAY_SECONDS, 0.0)
        seconds *= 0.5 + self._random.random()
        for attempt in range(MAX_RETRANSMISSIONS if loss else 0):
            if self._random.random() >= loss:
                break
            seconds += RETRANSMIT_SECONDS * 2**attempt
        return seconds

    def delay_after_cut(self, waited_seconds):
        return self._random.uniform(0, min(waited_seconds, MAX_SECONDS_AFTER_CUT))


class Pipe:
    """One direction of a TCP connection between two processes. Messages arrive in order, or late.

    What a killed process has sent still arrives, unless its host loses power first.
    """

    def __init__(self, links, source, target):
        self._links, self._scheduler = links, links.scheduler
        self._source, self._target = source, target
        self._source_boot_id = source.host.boot_id
        self._queue = deque()
        self._dropped_at = None

    def send(self, function, *args):
        """Have *function* called when the message arrives, while the target process can run."""
        delay = self._links.delay(self._source.host, self._target.host)
        self._queue.append((self._scheduler.now + delay, function, args))
        if len(self._queue) == 1:
            self._scheduler.call_later(delay, self._deliver)

    def _deliver(self):
        if self._is_gone():
            self._queue.clear()
        elif not self._is_open():
            is_carried = self._links.carries(self._source.host, self._target.host)
            # The kernel of a frozen process takes the data, so nothing is sent again.
            self._dropped_at = None if is_carried else self._scheduler.now
            self._links.watchers[self._resume] = None
        else:
            _, function, args = self._queue.popleft()
            if self._queue:
                wait_seconds = max(0.0, self._queue[0][0] - self._scheduler.now)
                self._scheduler.call_later(wait_seconds, self._deliver)
            function(*args)

    def _is_gone(self):
        return not self._target.is_alive or self._source.host.boot_id != self._source_boot_id

    def _is_open(self):
        return self._target.can_run and self._links.carries(self._source.host, self._target.host)

    def _resume(self):
        if self._is_gone() or self._is_open():
            del self._links.watchers[self._resume]
            waited = 0.0 if self._dropped_at is None else self._scheduler.now - self._dropped_at
            self._scheduler.call_later(self._links.delay_after_cut(waited), self._deliver)


class Socket:
    """One end of a TCP connection, which notices a closed, reset or silent peer.

    Subclasses get :meth:`on_closed`. No pings are sent: the silence is computed from the faults.
    """

    IDLE_TIMEOUT_SECONDS = 60.0

    def __init__(self, links, process):
        self.links, self.scheduler, self.process = links, links.scheduler, process
        self.other = self.pipe = None
        self.closed_why = ""
        self._silent_since = self._idle_timer = None
        self._is_reset = False

    @staticmethod
    def connect(one, other):
        for near, far in ((one, other), (other, one)):
            near.other, near.pipe = far, Pipe(near.links, near.process, far.process)
            near._other_boot_id = far.process.host.boot_id
            near.links.watchers[near._review] = None
            near.process.on_exit(near._close_at_exit)

    def silent_seconds(self):
        return 0.0 if self._silent_since is None else self.scheduler.now - self._silent_since

    def close(self, why):
        """Close this end, and tell the other after all that was sent."""
        if not self.closed_why:
            self._end(why)
            self.pipe.send(self.other._end, "the connection was closed by the peer")

    def on_closed(self):
        """Called once, whichever end has closed the connection."""

    def _close_at_exit(self):
        self.close("the process has ended")

    def _end(self, why):
        if not self.closed_why:
            self.closed_why = why
            del self.links.watchers[self._review]
            self.process.forget_on_exit(self._close_at_exit)
            self._stop_idle_timer()
            self.on_closed()

    def _review(self):
        if self.closed_why:
            return
        near, far = self.process, self.other.process
        if far.can_run and self.links.carries(far.host, near.host):
            self._silent_since = None
            self._stop_idle_timer()
            return
        if self._silent_since is None:
            self._silent_since = self.scheduler.now
        if not near.can_run:
            self._stop_idle_timer()  # A node does not blame its peer for its own stall.
        elif self._idle_timer is None:
            self._idle_timer = self.scheduler.call_later(
                self.IDLE_TIMEOUT_SECONDS, self.close, "the peer has been silent for too long"
            )
        has_rebooted = far.host.boot_id != self._other_boot_id
        if has_rebooted and self.links.connects(near.host, far.host) and not self._is_reset:
            # The new kernel answers the next retransmission with a reset.
            self._is_reset = True
            delay = self.links.delay_after_cut(self.silent_seconds())
            self.scheduler.call_later(delay, self._end, "the connection was reset by the peer")

    def _stop_idle_timer(self):
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None
