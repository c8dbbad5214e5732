"""The reference page of the boot report, held to the code."""

from __future__ import annotations

from pathlib import Path

import pytest

from novacron.boot import report
from novacron.boot.analysis import main_choices
from novacron.boot.node_view import EngineView
from tools.generate import boot_report

DOCS = Path(__file__).parents[2] / "docs"


def test_the_page_is_current() -> None:
    assert boot_report.PAGE.read_text() == boot_report.rendered(), "run: make docs"


def test_what_the_engine_reports_before_anything_ran_is_a_valid_report() -> None:
    made = EngineView("b", 1, 0.0).report()
    assert set(report.ReportFields.__annotations__) == set(made)
    assert report.BootReport.from_json(made).state == "starting"


def test_the_digest_of_the_configuration_may_be_absent_but_not_of_another_type() -> None:
    made = dict(EngineView("b", 1, 0.0).report())
    with pytest.raises(report.ReportError, match="configuration_digest is int"):
        report.BootReport.from_json(made | {"configuration_digest": 1})
    del made["configuration_digest"]
    assert report.BootReport.from_json(made).state == "starting"


def test_every_analysis_is_in_the_guide() -> None:
    guide = (DOCS / "guide" / "boot-analysis.md").read_text()
    for kind in main_choices:
        assert f"--analyze {kind}" in guide
