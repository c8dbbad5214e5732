"""The page of the fault matrix lists what the tests do."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.chaos.faults import POSTGRESQL, REDIS

pytestmark = pytest.mark.slow


def test_the_page_lists_each_fault_with_what_is_done(repository: Path) -> None:
    page = (repository / "docs/internals/faults.md").read_text()
    for section, faults in zip(page.split("\n## ")[1:], (POSTGRESQL, REDIS), strict=True):
        _head, *rows = re.findall(r"^\| ([^|]+) \| ([^|]+) \|", section, re.MULTILINE)
        assert rows == [(fault.name, fault.what) for fault in faults]
