"""Keeps a Ctrl-C that meets a finalizer from getting lost, or from printing a traceback."""

from __future__ import annotations

import sys

_RESEND_SECONDS = 0.02
"""Long enough for the finalizer to end. A signal that meets another one is sent again."""


def guard_finalizers() -> None:
    """Handle what Ctrl-C causes in this process's finalizers, and report their other errors."""
    report = sys.unraisablehook

    def handle(unraisable: sys.UnraisableHookArgs) -> None:
        error = unraisable.exc_value
        if isinstance(error, KeyboardInterrupt):
            _interrupt_again()
        elif not _is_from_half_built_object(error):
            report(unraisable)

    sys.unraisablehook = handle


def _interrupt_again() -> None:
    """Send SIGINT to the main thread later, since Python discards what a finalizer raises."""
    import signal
    import threading

    main_thread = threading.main_thread().ident or 0
    timer = threading.Timer(_RESEND_SECONDS, signal.pthread_kill, (main_thread, signal.SIGINT))
    timer.daemon = True
    try:
        timer.start()
    except KeyboardInterrupt:  # On a busy host, the timer can fire before start() returns.
        _interrupt_again()
    except RuntimeError:
        return  # The interpreter is exiting anyway.


def _is_from_half_built_object(error: BaseException | None) -> bool:
    """Return whether a finalizer missed an attribute, as after Ctrl-C in the object's constructor.

    The standard library's finalizers, such as that of `HTTPResponse`, do not expect that.
    """
    return isinstance(error, AttributeError) and hasattr(type(error.obj), "__del__")
