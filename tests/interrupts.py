"""Ctrl-C at a chosen moment."""

from __future__ import annotations

import http.client
import signal
import threading
from contextlib import AbstractContextManager
from unittest import mock


def ctrl_c_while_closing_a_response() -> AbstractContextManager[object]:
    """Raise SIGINT when the main thread closes an HTTP response; a finalizer would swallow it."""
    close = http.client.HTTPResponse.close

    def close_and_interrupt(response: http.client.HTTPResponse) -> None:
        close(response)
        if threading.current_thread() is threading.main_thread():
            signal.raise_signal(signal.SIGINT)

    return mock.patch.object(http.client.HTTPResponse, "close", close_and_interrupt)
