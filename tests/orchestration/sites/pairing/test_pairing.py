"""Two single nodes pair, and stay paired while their certificates, CAs and clocks change."""

from __future__ import annotations

import time

import pytest
import trio

from bench.processes import free_port
from novacron.cli import main as run_command
from novacron.cluster.trust import component as trust_component
from novacron.orchestration.checks.doctor.sites import site_checks
from novacron.orchestration.frame.records.pairings import PAIRINGS, PAST_AUTHORITIES, PartnerTrust
from novacron.orchestration.sites.pairing.tokens import parse_token
from tests.api.nodes import Node
from tests.cluster.trust.rotating import step, trusting
from tests.orchestration.sites.paired import pair, site_nodes
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.slow


async def finding(node, site):
    return await site_checks(node.pairing.administration)[f"site {site}"]()


async def until_problem(node, site, text):
    await until(lambda: text in node.sites.peers(site).status().problem, every=0.02)


async def rotate(node):
    number = node.security.certificates.material.roots_number
    for stage in ("begin", "issue", "finish"):
        await step(node, stage)
        await trusting(number := number + 1, node)
    cluster = node.real["orchestration"].context.cluster
    await until(lambda: str(number) in cluster.view(PAST_AUTHORITIES), every=0.02)


async def test_two_nodes_pair_and_stay_paired(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(trust_component, "FILE_POLL_SECONDS", 0.1)

    async def command(node, *words, status=0):
        token = node.security.tokens.admin_path
        where = ["--address", node.real.addresses["rest"], "--token-file", str(token)]
        capsys.readouterr()
        found = await trio.to_thread.run_sync(run_command, ["site", *words, *where])
        printed = "".join(capsys.readouterr())
        assert found == status, printed
        return printed

    async with site_nodes(tmp_path, "main-1", "dr-1") as (main, dr):
        await main.start()
        await dr.start()
        await tokens_that_must_not_work(main, dr)
        token = await pairing_by_commands(main, dr, command, tmp_path)
        await clocks_that_differ(main, dr)
        await renewal_and_rotations(main, dr)
        await joining_again_forgets_nothing(main, dr, token)
        await revoking_and_pairing_again(main, dr, command)


async def tokens_that_must_not_work(main, dr):
    async def join(token, at=main, **more):
        return await at.refused("POST", "site-joins", name="dr", token=token, **more)

    assert dr.pairing.connections.listener.address is None
    replaced = (await dr.call("POST", "sites", name="main"))["token"]
    token = (await dr.call("POST", "sites", name="main"))["token"]
    assert (await finding(dr, "main")).code == "site.invited"
    assert "revoked or replaced" in await join(replaced)
    assert "revoked or replaced" in await join(
        parse_token(token)._replace(secret="0" * 64).encode()
    )
    other_ca = parse_token(token)._replace(root_hashes=("0" * 64,)).encode()
    assert "did not make the token" in await join(other_ca)
    assert "with itself" in await join(token, dr)
    assert "Connection refused" in await join(token, addresses=[f"127.0.0.1:{free_port()}"])
    assert "sites.port" in await join(token, addresses=[dr.real.addresses["peer"]])

    expiring = (await dr.call("POST", "sites", name="main", ttl_seconds=1))["token"]
    dr.pairing.credentials.now = lambda: time.time() + 2
    assert "has expired" in await join(expiring)
    dr.pairing.credentials.now = time.time
    await dr.call("POST", "sites/main/revoke")
    assert main.sites.pairings() == dr.sites.pairings() == []
    await until(lambda: dr.pairing.connections.listener.address is None)


async def pairing_by_commands(main, dr, command, tmp_path):
    grants = ["--storage", "2t", "--pools", "fast,slow", "--may-start", "--min-history", "48H"]
    printed = await command(dr, "add", "Main", *grants)
    (tmp_path / "token").write_text(printed.replace("A", "A\r\n> "), "utf-16")
    joined = await command(main, "join", "dr", str(tmp_path / "token"))
    assert "store 2 TiB in fast, slow; start VMs; not delete the last 48 h of history" in joined
    assert "store no copies; not start VMs; not delete the last 24 h of history" in joined
    assert "paired with site dr" in await command(main, "join", "dr", parse_token(printed).encode())
    assert "already exists" in await command(dr, "add", "main", status=1)
    assert parse_token(printed).secret not in dr.sites.pairing("main").model_dump_json()

    await command(dr, "edit", "main", "--pools", "none", "--no-may-start", "--networks", "lan")
    peers = main.sites.peers("dr")
    await until(lambda: peers.status().granted.networks == ("lan",))
    granted = peers.status().granted
    assert (granted.storage_bytes, granted.pools, granted.may_start) == (2 << 40, (), False)
    assert "neither dial" in await command(dr, "edit", "main", "--no-listen", status=1)
    await until(lambda: dr.reaches("main"))
    assert (await command(dr, "list")).splitlines()[1].split()[:2] == ["main", "reachable"]
    assert "main-1" in await command(dr, "show", "main")
    assert (await finding(dr, "main")).status == "ok"

    api = Node(dr.real)
    async with api.client(await api.token("operator")) as client:
        assert (await client.get("sites")).status_code == 403
        assert (await client.post("sites/main/revoke")).status_code == 403
    actions = {one["action"] for one in (await api.get("audit"))["records"]}
    assert {"site.add", "site.pair", "site.edit", "site.revoke", "site.session"} <= actions
    return parse_token(printed).encode()


async def clocks_that_differ(main, dr):
    dr.pairing.credentials.now = lambda: time.time() + 200
    await until(lambda: main.sites.peers("dr").status().clock_offset_seconds > 150)
    assert "s ahead of this site's" in (await finding(main, "dr")).summary

    await dr.stop()
    await until_problem(main, "dr", "Connection refused")
    assert (await finding(main, "dr")).code == "site.unreachable"
    main.pairing.credentials.now = lambda: time.time() - 86_400
    await dr.start()
    await until_problem(main, "dr", "the clocks of the sites differ by 86")
    main.pairing.credentials.now = time.time
    await until(lambda: main.reaches("dr") and dr.reaches("main"))


async def renewal_and_rotations(main, dr):
    def trusts(node, site, other):
        trust = node.sites.pairing(site).trust
        return trust.roots_number == other.security.certificates.material.roots_number

    await dr.call("POST", "certificate/renew")
    await rotate(dr)
    await until(lambda: trusts(main, "dr", dr) and main.reaches("dr"))
    # Each site misses whole rotations of the other.
    await main.call("PATCH", "sites/dr", addresses=[f"127.0.0.1:{free_port()}"])
    await until(lambda: not main.reaches("dr") and not dr.reaches("main"))
    for node in (main, main, dr):
        await rotate(node)
    assert not trusts(dr, "main", main)
    await main.call("PATCH", "sites/dr", addresses=[dr.address])
    await until(lambda: trusts(dr, "main", main) and trusts(main, "dr", dr) and dr.reaches("main"))
    site = await dr.call("GET", "sites/main")
    assert site["authorities"] == list(main.security.certificates.authority_hashes())
    trusted = {"authorities": " ".join(site["authorities"])}
    with trio.fail_after(DEADLINE):
        while True:
            records = (await dr.call("GET", "audit"))["records"]
            if trusted in [one["details"] for one in records if one["action"] == "site.trust"]:
                break
            await trio.sleep(0.1)


async def joining_again_forgets_nothing(main, dr, token):
    """Since the token was made, its CA has been retired and a node revoked."""
    news = PartnerTrust(revoked=("ff",), revoked_number=2**62)
    cluster = await main.real["orchestration"].context.cluster.start()
    before = await cluster.update(
        PAIRINGS, "dr", lambda old: old.model_copy(update={"trust": old.trust.merged(news)})
    )
    await main.call("POST", "site-joins", name="dr", token=token)
    assert main.sites.pairing("dr").trust == before.trust


async def revoking_and_pairing_again(main, dr, command):
    before = dr.sites.pairing("main")
    await command(main, "revoke", "dr")
    await until_problem(dr, "main", "the other site has revoked the pairing")
    assert "--again" in await command(main, "add", "dr", status=1)
    assert (await pair(main, dr, {}, again=True))["reachable"]
    after = dr.sites.pairing("main")
    assert (after.id, after.grants) == (before.id, before.grants)
    assert after.wire_id != before.wire_id
