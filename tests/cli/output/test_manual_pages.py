"""A message that names a page of the manual is followed by the page's file."""

from __future__ import annotations

from pathlib import Path

import pytest

from novacron.cli.output import manual_pages
from novacron.cli.output.failure import format_error
from novacron.errors import NovaCronError

FULL = NovaCronError("the disk is full", remedy="free space; see the runbook full-disk")


def test_an_error_ends_with_the_file_of_its_runbook(repository: Path) -> None:
    last = format_error(FULL).splitlines()[-1]
    assert last == f"  see: {repository}/docs/runbook/full-disk.md"


def test_each_page_is_named_once_and_only_if_it_exists(repository: Path) -> None:
    texts = (
        "See docs/runbook/alerts.md#a-node-is-down. See docs/runbook/alerts.md#calls-fail",
        "see the runbook no-such-page, or https://example.org/docs/guide/api.md",
    )
    assert manual_pages.see_lines(*texts, start="") == [f"{repository}/docs/runbook/alerts.md"]


def test_a_host_without_the_pages_prints_the_message_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manual_pages, "FOLDERS", (tmp_path,))
    assert format_error(FULL).splitlines()[-1].startswith("  do:")
