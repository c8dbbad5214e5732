"""The audit log from its end."""

from __future__ import annotations

from pathlib import Path

import pytest

from novacron.security.audit import pages
from novacron.security.audit.files import audit_files
from novacron.security.audit.log import AuditLog


@pytest.fixture
def directory(data_directory, monkeypatch) -> Path:
    """Twenty records in several files, which are read in blocks shorter than a line."""
    monkeypatch.setattr(pages, "BLOCK_BYTES", 170)
    data_directory.audit.mkdir()
    data_directory.secrets.mkdir()
    log = AuditLog(data_directory, max_bytes=2000)
    log.open_blocking()
    for number in range(1, 21):
        target = "Zürich\n" if number % 9 == 0 else "web"
        details = {"seq": 1, "why": ""}
        log.append_blocking(
            action="vm.start", actor="system", target=target, outcome="success", details=details
        )
    log.close_blocking()
    assert len(audit_files(log.directory)) > 2
    return log.directory


def paged(directory: Path, search: str, before: int | None = None) -> list[list[int]]:
    page = pages.read_page(directory, before, 10, search)
    older = paged(directory, search, page["next"]) if page["next"] else []
    return [[record["seq"] for record in page["records"]], *older]


def test_pages_hold_every_record_once(directory: Path) -> None:
    assert paged(directory, "") == [[*range(20, 10, -1)], [*range(10, 0, -1)]]


def test_a_long_search_goes_on_where_it_stopped(directory: Path, monkeypatch) -> None:
    monkeypatch.setattr(pages, "MAX_SCANNED_RECORDS", 5)
    assert paged(directory, "START zürich") == [[18], [], [9], []]


def test_a_changed_record_is_counted_and_one_on_its_way_is_not(directory: Path) -> None:
    last = audit_files(directory)[-1]
    last.write_bytes(last.read_bytes().replace(b"system", b"nobody", 1) + b'{"action":')
    page = pages.read_page(directory, None, 100, "")
    assert (len(page["records"]), page["damaged"]) == (19, 1)


def test_a_page_of_large_records_ends_early(directory: Path, monkeypatch) -> None:
    monkeypatch.setattr(pages, "MAX_PAGE_BYTES", 1)
    assert paged(directory, "") == [[number] for number in range(20, 0, -1)]
