"""What a member and an administrator are told of a lost node, by real nodes."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio

from novacron.api.operations import response_models
from novacron.orchestration.component import Orchestration
from novacron.orchestration.nodes.vm_catalog.records import VMS
from tests.api.nodes import Pair
from tests.api.test_forwarded import lose_b
from tests.integration.commands import Done, run_here
from tests.orchestration.nodes.vm_catalog.test_names import put
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_a_member_hears_only_of_their_own_vms_and_sees_nothing_as_broken(
    pair: Pair, tmp_path: Path
) -> None:
    host = pair.b.real[Orchestration].host
    token = tmp_path / "member.token"

    async def run(line: str, *more: str) -> Done:
        at = ("--data-dir", str(pair.a.directory.root))
        return await trio.to_thread.run_sync(run_here, *line.split(), *at, *more)

    async def as_member(line: str) -> Done:
        return await run(line, "--token-file", str(token))

    for line in (
        "project create shop",
        "project create blog",
        f"token create bob --role operator --project shop --output {token}",
    ):
        assert (done := await run(line)).status == 0, done.err
    for name in ("shop_web", "blog_secret"):
        await host.inventory.update((await put(host, name)).id, wanted="running")
    cluster = pair.a.real[Orchestration].context.cluster
    await until(
        lambda: [one.spec["wanted"] for one in cluster.view(VMS).values()] == ["running"] * 2
    )

    for line in ("status", "nodes"):
        done = await as_member(line)
        assert done.status == 0, done.err
        assert not {"unknown", "condition:", "CONDITION", "allowed"} & set(done.out.split())
    assert json.loads((await as_member("status --json")).out)["condition"] is None
    doctor = await as_member("doctor")
    assert (doctor.status, doctor.out) == (1, "")

    await lose_b(pair)
    listed = await pair.a.get("/cluster/nodes")
    response_models.ClusterNodes.model_validate(listed)
    lost = listed["nodes"][1]
    assert (lost["status"], lost["condition"]["state"]) == ("unknown", "unknown"), "as released"
    assert lost["outage"] == "unreachable"
    assert "VMs blog_secret and shop_web have no fail-over" in listed["headlines"][0]["text"]

    first = (await as_member("nodes")).out.partition("\n")[0]
    assert first.endswith(". VM shop_web has no fail-over, and waits for b.")
    assert (await as_member("status")).out.startswith(first)
    assert "blog" not in (await as_member("nodes --json")).out
