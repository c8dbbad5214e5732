"""Ends a simulation whose code reaches for the real host, which no seed could replay.

Simulated process ids may also be those of real processes, so no signal may get out.
"""

from __future__ import annotations

import os
import socket
import subprocess
import threading
import time
import traceback
from pathlib import Path

import trio

from tests.simulation.scheduler import current_process

_REFUSED = {
    "a real process": [(subprocess.Popen, "__init__")],
    "a real thread": [(threading.Thread, "start"), (trio.lowlevel, "start_thread_soon")],
    "a real signal": [(os, "kill"), (os, "killpg"), (os, "pidfd_open")],
    "a real name lookup": [(socket, "getaddrinfo")],
    "a blocking wait": [(time, "sleep"), (trio.from_thread, "run")],
}


class EscapeError(Exception):
    """The simulated code has used something that has no replacement."""


def install(fail):
    """*fail* ends the run, because the product might catch an exception and go on."""

    def refusal(what):
        return lambda *args, **keywords: fail(_escape_error(what))

    for what, places in _REFUSED.items():
        for owner, name in places:
            setattr(owner, name, refusal(what))
    create, connect = socket.socket.__init__, socket.socket.connect

    def create_local(plain, *args, **keywords):
        create(plain, *args, **keywords)
        if plain.family != socket.AF_UNIX:
            fail(_escape_error("a real network socket"))

    def connect_for_process(plain, address):
        connect(plain, address)
        if (process := current_process()) is not None:
            process.on_exit(plain.close)

    socket.socket.__init__, socket.socket.connect = create_local, connect_for_process


def _escape_error(what):
    callers = reversed(traceback.extract_stack(limit=10)[:-2])
    places = ", ".join(f"{one.name} ({Path(one.filename).name}:{one.lineno})" for one in callers)
    return EscapeError(f"{what} is not simulated; put its caller behind a seam: {places}")
