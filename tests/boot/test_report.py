from __future__ import annotations

import copy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.boot.node_view import EngineView
from novacron.boot.report import BootReport, ReportError
from tests.boot.reports import failed_report, random_report, retried_report, small_report

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner),
    max_leaves=8,
)


@pytest.mark.parametrize(
    "report", [small_report(), retried_report(), failed_report(), random_report(60, 1)]
)
def test_a_report_survives_writing_and_reading(report: BootReport) -> None:
    assert BootReport.loads(report.dumps()).data == report.data


def test_a_new_report_is_a_valid_report() -> None:
    report = BootReport(EngineView("b", 1, 1.0).report())
    assert BootReport.loads(report.dumps()).state == "starting"
    assert report.seconds is None
    assert report.end_time == 0.0


def test_fields_of_a_newer_minor_layout_are_kept() -> None:
    data = small_report().data | {"weather": "fine"}
    assert BootReport.from_json(data).data["weather"] == "fine"


def test_another_version_is_refused_and_named() -> None:
    data = small_report().data | {"version": 2}
    with pytest.raises(ReportError, match="version 2, expected 1"):
        BootReport.from_json(data)


@pytest.mark.parametrize("field", sorted(small_report().data))
def test_each_field_must_be_there_and_of_its_type(field: str) -> None:
    data = small_report().data
    without = {key: value for key, value in data.items() if key != field}
    with pytest.raises(ReportError, match=f"has no {field}"):
        BootReport.from_json(without)
    with pytest.raises(ReportError, match=rf"report\.{field} is set"):
        BootReport.from_json(data | {field: {1}})


def test_true_is_not_a_time_and_neither_is_infinity() -> None:
    data = small_report().data
    with pytest.raises(ReportError, match="seconds is bool"):
        BootReport.from_json(data | {"seconds": True})
    with pytest.raises(ReportError, match="not a finite number"):
        BootReport.from_json(data | {"seconds": float("inf")})


def test_deep_nesting_is_refused_not_overflowed() -> None:
    with pytest.raises(ReportError, match="invalid JSON"):
        BootReport.loads("[" * 100_000)


@given(JSON)
def test_no_json_value_does_anything_but_raise_report_error(value: object) -> None:
    with pytest.raises(ReportError):
        BootReport.from_json(value)


@given(st.data())
def test_a_report_with_any_part_replaced_is_read_or_refused(data: st.DataObject) -> None:
    tree = copy.deepcopy(failed_report().data)
    node: Any = tree
    for _ in range(data.draw(st.integers(0, 3))):
        children = [
            key
            for key in (node if isinstance(node, dict) else range(len(node)))
            if isinstance(node[key], dict | list) and node[key]
        ]
        if not children:
            break
        node = node[data.draw(st.sampled_from(children))]
    keys = sorted(node) if isinstance(node, dict) else list(range(len(node)))
    node[data.draw(st.sampled_from(keys))] = data.draw(JSON)
    try:
        report = BootReport.from_json(tree)
    except ReportError:
        return
    assert report.end_time >= 0.0
