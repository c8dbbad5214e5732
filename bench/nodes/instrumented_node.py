"""Run a node with a Trio instrument: ``python -m bench.nodes.instrumented_node MODULE:CLASS FILE …``.

CLASS is constructed with FILE, to which it writes its results. The remaining arguments go to
``novacron.boot``, which runs unchanged.
"""

from __future__ import annotations

import functools
import importlib
import signal
import sys
from pathlib import Path

import trio

from novacron.boot.__main__ import exit_on_early_signal, main

module, _, name = sys.argv[1].partition(":")
instrument = getattr(importlib.import_module(module), name)(Path(sys.argv[2]))
trio.run = functools.partial(trio.run, instruments=[instrument])  # type: ignore[assignment]
signal.signal(signal.SIGTERM, exit_on_early_signal)
signal.signal(signal.SIGINT, exit_on_early_signal)
signal.signal(signal.SIGHUP, signal.SIG_IGN)
sys.exit(main(sys.argv[3:]))
