"""What removals, checks and restores of a cluster do with copies, protections and grants."""

import base64
from unittest.mock import patch

import pytest

from novacron.cluster.trust import addressed_token
from novacron.errors import NovaCronError
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.frame.records.primaries import PRIMARIES, Handover, Primary
from novacron.orchestration.sites.copies.component import SiteCopies
from novacron.orchestration.sites.copies.messages import Room
from novacron.orchestration.sites.copies.records import COPIES
from novacron.orchestration.sites.protection import administration
from novacron.orchestration.sites.protection.records import PROTECTIONS
from tests.api.nodes import Node
from tests.api.operations.test_record_kinds import plan_of
from tests.orchestration.sites.recovery.test_two_sites import (
    TINY,
    done,
    host,
    send_round,
    sites,
    view,
)
from tests.waiting import until


def test_a_restore_leaves_out_what_would_stop_a_vm_or_revive_a_token():
    here = Primary(generation=5, name="db", since=0)
    handover = Handover(pairing="p", token="t", node="n", task="t", was_running=True)
    invited = Pairing(name="dr", id="p", state="invited")
    saved = [
        PRIMARIES.put("here", here.model_copy(update={"start_after": ()})),
        PRIMARIES.put("away", here.model_copy(update={"pairing": "p"})),
        PRIMARIES.put("leaving", here.model_copy(update={"handover": handover})),
        PAIRINGS.put("paired", paired := Pairing(name="dr", id="p", paired_at=1)),
        PAIRINGS.put("new", invited),
        PAIRINGS.put("again", invited.model_copy(update={"paired_at": 1.0})),
    ]
    assert dict(plan_of(saved).puts) == dict(
        [
            PRIMARIES.put("here", here),
            PAIRINGS.put("paired", paired),
            PAIRINGS.put("again", paired.model_copy(update={"state": "revoked"})),
        ]
    )


def test_the_token_of_a_site_is_not_taken_for_that_of_a_node():
    with pytest.raises(NovaCronError, match="novacron site join"):
        addressed_token.parse("ncp_0010abcdefghijklmnop")


async def held(node):
    return (await node.call("GET", "site-status"))["held"]


async def pools_keep_copies(node):
    assert "copies from another site" in await node.refused("DELETE", "pools/nfs")
    assert (await node.call("POST", "pools/check", repair=True))["findings"] == []
    assert (await node.call("GET", "site-copies/web/rounds"))["rounds"]
    assert "its copies from site main" in (await node.call("POST", "node/drain/plan"))["warning"]


async def projects_keep_their_protections(node):
    await node.call("POST", "projects", name="shop")
    await node.call("PATCH", "sites/dr", projects=["shop"])
    await node.call("POST", "site-protections", site="dr", tags=["prod"], project="shop")
    refusal = await node.refused("DELETE", "projects/shop")
    assert "site protections shop-prod; grants to sites dr" in refusal
    await node.call("PATCH", "sites/dr", projects=[])
    await node.call("POST", "site-protections/remove", site="dr", protection="shop-prod")
    await node.call("DELETE", "projects/shop")


async def an_earlier_release_is_named(node):
    request = {"site": "main", "tags": ["prod"], "dry_run": True}
    assert "earlier" not in str(await node.call("POST", "site-protections", **request))
    with patch.object(administration.ROOM, "call", side_effect=UnknownRequestError("unknown")):
        checked = await node.call("POST", "site-protections", **request)
    assert "node dr-2 runs an earlier release" in " ".join(checked["warnings"])


async def restore(node, backup):
    upload = await node.call("POST", "cluster/restore/parts", data=backup["data"])
    assert len(base64.b64decode(backup["data"])) == backup["size_bytes"]
    return (await node.call("POST", "cluster/restore", id=upload["id"]))["restored"]


@pytest.mark.slow
async def test_copies_and_protections_are_not_removed_unnoticed(tmp_path):
    async with sites(tmp_path, dr=2) as ([main], [dr, dr_2]):
        (tmp_path / "nfs").mkdir()
        async with Node(dr.real).client() as client:
            pool = {"name": "nfs", "path": str(tmp_path / "nfs")}
            assert (await client.post("/shared-pools", json=pool)).is_success
        await until(lambda: "nfs" in host(dr_2).pools.configured())
        await dr.call("PATCH", "sites/main", pools=["nfs"])
        # So that the node that is removed below holds the copy.
        with patch.object(
            (await dr.real[SiteCopies].use()).copies._survey, "own_room", return_value=Room()
        ):
            await done(main, "vms", name="db", start=False, **TINY)
            await main.call("POST", "site-protections", site="dr", vms=["db"])
            await send_round(main, "dr", "db")
        await main.call("PATCH", "vms/db", name="web")
        await send_round(main, "dr", "web")
        await until(
            lambda: [one.name for one in view(dr, COPIES).values() if one.rounds] == ["web"]
        )
        assert [one["holder"] for one in await held(dr)] == ["dr-2"]

        await pools_keep_copies(dr_2)
        await projects_keep_their_protections(main)
        await an_earlier_release_is_named(dr)

        backup = await main.call("POST", "cluster/backup")
        [key] = view(main, PROTECTIONS)
        collections = await main.real[Orchestration].context.cluster.start()
        await collections.commit([], [PROTECTIONS.delete(key), PAIRINGS.delete("dr")])
        assert (await restore(main, backup)).keys() >= {"sites", "site-protections"}
        await until(lambda: key in view(main, PROTECTIONS) and main.reaches("dr"))
        await send_round(main, "dr", "web")

        backup = await dr.call("POST", "cluster/backup")
        await dr_2.stop()
        await until(lambda: not dr.network.sessions())
        removed = await dr.call("DELETE", "cluster/nodes/dr-2")
        assert removed["lost_copies"] == [{"name": "web", "site": "main"}]
        collections = await dr.real[Orchestration].context.cluster.start()
        await main.stop()
        await collections.commit([], [*map(COPIES.delete, view(dr, COPIES))])
        assert "site-copies" not in await restore(dr, backup)
