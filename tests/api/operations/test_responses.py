"""What operations answer is what the OpenAPI document says."""

from __future__ import annotations

from pathlib import Path

from novacron.api.operations import responses
from novacron.dwcp.hde.report import CodecTotals, CompressionReport, Decision, StageSeconds
from novacron.security import Role
from tests.api.calling import calling
from tests.api.conftest import Node
from tests.api.dwcp_stand_in import transfer_view
from tests.api.routes import OPERATIONS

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
    found = responses.Transfer.model_validate(view)
    assert found.model_dump() == view


async def test_what_is_made_is_answered_as_described(node: Node, tmp_path: Path) -> None:
    statuses = {row.answer: row.status for row in OPERATIONS if row.creates}
    async with calling(node, Role.ADMIN) as client:
        body = {"name": "backup", "role": "viewer"}
        made = await client.post("/api/v1/tokens", json=body)
        assert made.status_code == statuses["CreatedToken"]
        token = responses.CreatedToken.model_validate_json(made.content)
        rotated = await client.post(f"/api/v1/tokens/{token.id}/rotate")
        assert responses.RotatedToken.model_validate_json(rotated.content).id == token.id
        listed = await client.get("/api/v1/tokens")
        found = responses.TokenList.model_validate_json(listed.content).tokens
        assert token.id in {one.id for one in found}
        revoked = await client.delete(f"/api/v1/tokens/{token.id}")
        assert responses.RevokedToken.model_validate_json(revoked.content).scope == "node"
        transfer = {"direction": "send", "node": "b", "paths": ["/srv/a"], "path": "/srv/"}
        started = await client.post("/api/v1/transfers", json=transfer)
        assert started.status_code == statuses["Transfer"]
        responses.Transfer.model_validate_json(started.content)
