"""What has happened in a simulation, and a digest that differs if anything happened differently."""

from __future__ import annotations

import hashlib
import logging
from typing import Any, NamedTuple

from tests.simulation.scheduler import current_process


class Event(NamedTuple):
    time: float
    process: str
    """Empty for the world itself."""
    kind: str
    text: str
    facts: dict[str, Any]

    def __str__(self):
        return f"{self.time:9.3f} {self.process or 'world':<12} {self.kind}: {self.text}"


class Trace:
    def __init__(self, scheduler, root):
        self._scheduler, self._root = scheduler, str(root)
        self._hash = hashlib.sha256()
        self._is_notifying = False
        self.events = []
        self.listeners = []
        """Each is called with every event, except those that a listener records."""

    def record(self, kind, text, **facts):
        """Add an event. The digest covers all of it but the *facts*, which are for programs."""
        process = current_process()
        text = text.replace(self._root, "")
        event = Event(self._scheduler.now, process.name if process else "", kind, text, facts)
        self.events.append(event)
        self.mix(f"{event.process} {kind} {text}")
        if not self._is_notifying:
            self._is_notifying = True
            for listener in self.listeners:
                self._scheduler.call(listener, (event,))
            self._is_notifying = False

    def mix(self, text):
        """Cover *text* by the digest, with the time and the number of steps, without an event."""
        scheduler, text = self._scheduler, text.replace(self._root, "")
        self._hash.update(f"{scheduler.now!r} {scheduler.steps} {text}\n".encode())

    @property
    def digest(self):
        return self._hash.hexdigest()[:32]

    def tail(self, count):
        return "\n".join(map(str, self.events[-count:]))

    def capture_logs(self):
        """Record the nodes' log messages as ``log``, and those with a traceback as ``exception``."""
        logging.getLogger().handlers = [_LogHandler(self)]
        product = logging.getLogger("novacron")
        product.handlers, product.propagate = [], True
        product.setLevel(logging.INFO)
        logging.getLogger("novacron.boot").setLevel(logging.WARNING)


class _LogHandler(logging.Handler):
    def __init__(self, trace):
        super().__init__()
        self._trace = trace

    def emit(self, record):
        facts = {"level": record.levelno, "logger": record.name, "vm": vars(record).get("vm")}
        if record.exc_info and record.exc_info[1] is not None:
            error = record.exc_info[1]
            facts |= {"traceback": logging.Formatter().formatException(record.exc_info)}
            self._trace.record("exception", f"{record.getMessage()}: {error!r}", **facts)
        else:
            self._trace.record("log", record.getMessage(), **facts)
