"""Logging is global: each test gives it back as it was."""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import Iterator

import pytest

from novacron.log import early, formatters


@pytest.fixture(autouse=True)
def _logging_as_before(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    root, state = logging.getLogger(), early._State()
    level = root.level
    monkeypatch.setattr(early, "_state", state)
    monkeypatch.setattr(formatters, "_context", {})
    for module, hook in ((sys, "excepthook"), (sys, "unraisablehook"), (threading, "excepthook")):
        monkeypatch.setattr(module, hook, getattr(module, hook))
    yield
    for handler in (state.stderr, state.buffer):
        root.removeHandler(handler)
    root.setLevel(level)
    logging.getLogger("novacron").setLevel(logging.NOTSET)
    logging.captureWarnings(False)
