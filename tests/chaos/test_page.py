"""The page of the fault matrix lists what the tests do."""

from __future__ import annotations

from tools.generate import faults


def test_the_page_lists_each_fault_with_what_is_done() -> None:
    assert faults.PAGE.read_text() == faults.rendered(), "run: make docs"
