"""What operations answer is what the OpenAPI document says."""

from __future__ import annotations

from novacron.api.operations import response_models
from novacron.dwcp.hde.report import CodecTotals, CompressionReport, Decision, StageSeconds
from tests.api.samples import transfer_view

REPORT = CompressionReport(
    zero=CodecTotals(1, 1024, 0),
    zstd=CodecTotals(2, 2048, 512),
    cpu_seconds=StageSeconds(0.5, 0.25),
    decisions=(Decision(1.0, "raw", "zstd 1", "the link is what bounds", 10, 20, 4.0),),
)


def test_a_transfer_is_described_with_its_report() -> None:
    view = transfer_view(
        "ab540000" * 4, coding=REPORT, errors=[{"path": "/a", "why": "it is gone"}]
    )
    found = response_models.Transfer.model_validate(view)
    assert found.model_dump() == view
