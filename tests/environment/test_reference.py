"""The reference page tells the same as the probes and the host classes."""

from __future__ import annotations

from tools.generate import environment


def test_the_page_is_current() -> None:
    assert environment.PAGE.read_text() == environment.rendered(), "run: make docs"
