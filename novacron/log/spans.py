"""Tracing spans that every layer may record, independent of any exporter.

No span is created until :func:`set_sink` is called. The current span is inherited by child tasks
and worker threads, but only until it ends: a session or VM that outlives the call that started it
does not belong to that call's trace.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context, ContextVar, copy_context

Value = str | int | float | bool

CONTEXT_BYTES = 25
"""Identifies a span to another process, as in W3C Trace Context: trace id (16), span id (8), flags (1)."""
_TRACEPARENT = rb"(?!ff)[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(?:-.*)?"

_current: ContextVar[Span | None] = ContextVar("span", default=None)
_sink: Callable[[Span], None] | None = None
_ratio = 1.0
UNTRACED = nullcontext()


class Span:
    """A timed operation in a trace. As a context manager, it is current until the block ends.

    *parent* is another span's :attr:`context`; anything else begins a trace. *kind* is
    ``internal``, ``server`` or ``client``.
    """

    def __init__(self, name: str, parent: bytes, kind: str = "internal") -> None:
        self.name = name
        self.kind = kind
        self.id = os.urandom(8)
        if len(parent) == CONTEXT_BYTES and any(parent[:16]) and any(parent[16:24]):
            self.trace_id, self.parent_id = parent[:16], parent[16:24]
            self.sampled = bool(parent[24] & 1)
        else:
            self.trace_id, self.parent_id = os.urandom(16), b""
            self.sampled = int.from_bytes(self.trace_id) < _ratio * 2**128
        self.attributes: dict[str, Value] = {}
        self.error = ""
        self.started_at = time.time()
        self.ended_at: float | None = None

    @property
    def context(self) -> bytes:
        """The trace id, span id and sampling flag, as bytes to pass to another process."""
        return self.trace_id + self.id + bytes([self.sampled])

    def set_attributes(self, **attributes: Value) -> None:
        """Add span attributes in the ``novacron.`` namespace."""
        self.attributes.update({f"novacron.{name}": value for name, value in attributes.items()})

    def end(self, error: str = "", at: float | None = None) -> None:
        """End the span and export it if it is sampled. Idempotent."""
        if self.ended_at is None:
            self.ended_at = max(self.started_at, time.time() if at is None else at)
            self.error = self.error or error
            if self.sampled and _sink is not None:
                _sink(self)

    def __enter__(self) -> Span:
        self._outer = _current.set(self)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        _current.reset(self._outer)
        # Only our own errors are known to hold no secrets. Cancellation is not an error.
        failed = isinstance(error, Exception)
        self.end(getattr(error, "what", type(error).__name__) if failed else "")


def set_sink(sink: Callable[[Span], None] | None, ratio: float = 1.0) -> None:
    """Send finished spans to *sink*, sampling *ratio* of new traces. None disables tracing."""
    global _sink, _ratio
    _sink, _ratio = sink, ratio


def current() -> Span | None:
    """Return the active tracing span, if any."""
    span = _current.get()
    return span if span is not None and span.ended_at is None else None


def begin(name: str, kind: str = "internal", parent: bytes | None = None) -> Span | None:
    """Start a span under *parent* or the current span; None while tracing is disabled."""
    if _sink is None:
        return None
    if parent is None:
        parent = outer.context if (outer := current()) else b""
    return Span(name, parent, kind)


def child_span(name: str, kind: str = "internal") -> AbstractContextManager[Span | None]:
    """Return a child of the current span, or a no-op outside a trace."""
    return Span(name, outer.context, kind) if (outer := current()) else UNTRACED


def context_with(span: Span | None) -> Context:
    """Return a context in which *span* is current, for starting tasks under it."""
    context = copy_context()
    context.run(_current.set, span)
    return context


def parse_traceparent(traceparent: bytes | None) -> bytes:
    """Return the span context in a ``traceparent`` header; empty if malformed, per W3C."""
    found = re.fullmatch(_TRACEPARENT, traceparent) if traceparent else None
    return bytes.fromhex(b"".join(found.groups()).decode()) if found else b""
