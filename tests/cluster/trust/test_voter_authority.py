"""Any voter admits, renews and revokes: nodes in one process, with real sessions and etcd."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest
import trio

from bench.processes import free_port
from novacron.cluster.members import CERTIFICATES
from novacron.cluster.state.component import StateComponent
from novacron.cluster.trust import authority_keys, messages
from novacron.cluster.trust.authority_records import JOIN_TOKENS, REVOCATIONS
from novacron.cluster.trust.component import ClusterTrust
from novacron.component import HealthDepth, HealthState
from novacron.config.dwcp import AssSettings
from novacron.config.schema import DwcpSettings, NetworkSettings
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.security.errors import JoinConflictError, JoinTokenError, NotAuthorityError
from novacron.security.pki import inspection, key_files
from novacron.security.pki.issuer import CertificateGrant
from novacron.security.pki.rotation import CaRotation
from tests.cluster.cluster import TrustNode, request_for
from tests.network.authority import Identity, node_id
from tests.waiting import DEADLINE, until


class Node(TrustNode):
    def __init__(self, number: int, root: Path) -> None:
        (root / f"n{number}").mkdir()
        super().__init__(number, root / f"n{number}")
        self.name = f"node-{number}"
        self.directory.log.mkdir(exist_ok=True)
        self.scope = trio.CancelScope()
        self.stopped = trio.Event()

    async def run(self, *seeds: Node, task_status: trio.TaskStatus[None]) -> None:
        identity = cast(Any, Identity(self.id))
        settings = NetworkSettings(port=0, seeds=tuple(seed.address for seed in seeds))
        self.network = Network(self.security, identity, settings, cast(Any, self.view))
        dwcp = DwcpSettings(ass=AssSettings(port=free_port()))
        self.state = StateComponent(
            self.security, self.network, identity, dwcp, settings, self.directory
        )
        self.trust = ClusterTrust(self.security, self.network, self.state)
        with self.scope:
            async with trio.open_nursery() as nursery:
                for component in (self.security, self.network, self.state, self.trust):
                    await component.initialize(nursery)
                await self.state.announce()
                task_status.started()
                try:
                    await trio.sleep_forever()
                finally:
                    with trio.CancelScope(shield=True):
                        await self.state.shutdown()
                        await self.stop()
        self.stopped.set()

    async def lose(self) -> None:
        self.scope.cancel()
        await self.stopped.wait()

    @property
    def serial(self) -> str:
        return self.security.certificates.material.serial

    @property
    def admits(self) -> bool:
        """Whether it has the key, and a certificate that tells a joining host so."""
        certificates = self.security.certificates
        own = inspection.load_certificates(certificates.material.trusted[1], "")[0]
        return certificates.holds_authority_key and inspection.is_ca_holder(own)

    async def admit(
        self, token: str, number: int, *names: str
    ) -> tuple[CertificateGrant, list[str]]:
        """What the API does with a join request."""
        secret = token.rpartition("_")[0]
        await self.trust.fetch_join_token(secret, "127.0.0.1")
        principal = self.security.join_tokens.authenticate(secret)
        admission = await self.trust.admission()
        request = request_for(node_id(number), *names)
        return cast(
            "tuple[CertificateGrant, list[str]]", await admission.join(principal.name, request)
        )

    async def token(self, node_name: str = "") -> str:
        return str((await (await self.trust.admission()).create_token(node_name, None)).token)


eventually = partial(until, within=300, every=0.05)


@pytest.mark.slow
async def test_the_authority_outlives_the_first_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One test: three voters take their time to come about."""
    first, second, third, spare = (Node(number, tmp_path) for number in (1, 2, 3, 4))
    async with trio.open_nursery() as nursery:
        await nursery.start(first.run)
        early = await first.token()
        assert "single point of failure" in (await first.trust.describe_authority())["warning"]
        for node in (second, third):
            await node.join(first)
            await nursery.start(node.run, first)
        await eventually(lambda: second.admits and third.admits)
        assert not second.security.certificates.is_first_node
        # This join bypasses the API, and fails if the token is published before it is used.
        async with second.trust._records._merging:
            await spare.join(second)
        await nursery.start(spare.run, second)

        await keeps_the_key_from_a_non_voter(second, spare)
        await accepts_a_token_once(early, first, second, third)
        await replaces_a_reinstalled_host(second, third)
        await rotates(second, third, first, spare)
        # Or the spare node would take the revoked one's vote, and get the key.
        async with (
            (await second.state.service()).reconciler_paused(),
            (await third.state.service()).reconciler_paused(),
        ):
            await revokes_the_first_node(first, second, third, spare)
            monkeypatch.setattr(authority_keys, "UNREACHABLE_GRACE_SECONDS", 0.0)
            await reports_the_loss_of_all_holders(spare, second, third)
        nursery.cancel_scope.cancel()


async def keeps_the_key_from_a_non_voter(voter: Node, spare: Node) -> None:
    session = await spare.session(voter)
    with pytest.raises(NovaCronError, match="only voters"):
        await session.request(messages.KEY, b"", within=DEADLINE)
    await until(lambda: voter.id in spare.trust.statistics()["issuers"])
    with pytest.raises(NotAuthorityError) as refused:
        await spare.token()
    assert voter.name in refused.value.remedy
    # As if it had been a voter.
    (copy,) = key_files.list_ca_key_copies(voter.directory)
    keys = voter.trust._keys._export_private_ca_keys()
    assert keys[0] not in copy.read_bytes()
    assert spare.security.issuer().authority.store_keys(keys)
    await eventually(lambda: not key_files.list_ca_key_copies(spare.directory))


async def accepts_a_token_once(early: str, first: Node, second: Node, third: Node) -> None:
    collections = await second.state.collections()
    await eventually(lambda: early.split("_")[1] in collections.view(JOIN_TOKENS))
    await third.admit(early, 10)
    token, outcomes, refusals = await second.token(), [], []

    async def join(voter: Node, number: int) -> None:
        try:
            outcomes.append((await voter.admit(token, number))[0].node_id)
        except JoinTokenError as exc:
            refusals.append(exc.why)

    async with trio.open_nursery() as nursery:
        for number, voter in enumerate((first, second, third), 11):
            nursery.start_soon(join, voter, number)
    assert len(outcomes) == 1
    assert all("already used" in why for why in refusals)
    assert token.split("_", 2)[2][:43] not in json.dumps(
        [record.model_dump() for record in collections.view(JOIN_TOKENS).values()]
    )
    # Another voter may have issued it.
    certificates = collections.view(CERTIFICATES)
    await eventually(lambda: any(one.node_id == outcomes[0] for one in certificates.values()))
    await second.trust.revoke(outcomes[0])
    await third.trust.revoke(node_id(10))


async def replaces_a_reinstalled_host(second: Node, third: Node) -> None:
    with pytest.raises(JoinConflictError, match="is up"):
        await second.token(third.name)
    old, _ = await second.admit(await second.token("web-1"), 20, "192.0.2.20")
    with pytest.raises(JoinConflictError, match="different address"):
        await second.admit(await second.token("web-1"), 21, "192.0.2.21")
    unnamed, notes = await second.admit(await second.token(), 22, "web-1", "192.0.2.20")
    assert unnamed.left_out == ("web-1", "192.0.2.20")
    assert f"certificate revoke {old.node_id}" in notes[0]
    assert old.serial not in second.revoked
    new, _ = await second.admit(await third.token("web-1"), 23, "192.0.2.20")
    issued = inspection.load_certificates(new.certificate.encode(), "")[0]
    assert set(inspection.host_names(issued)) == {"web-1", "192.0.2.20"}
    await eventually(lambda: old.serial in third.revoked)
    for grant in (unnamed, new):
        await second.trust.revoke(grant.node_id)


async def rotates(leader: Node, *others: Node) -> None:
    rotation = CaRotation(leader.security.issuer())
    for step in (rotation.begin, rotation.issue):
        new = (await trio.to_thread.run_sync(step)).new
        await eventually(lambda: not rotation.progress().lagging_nodes)
        assert {node.node_id for node in rotation.progress().nodes} == {one.id for one in others}
    await eventually(lambda: leader.security.certificates.issuer_hash() == new)
    await trio.to_thread.run_sync(rotation.finish, lambda: None)
    for node in (leader, *others):
        await eventually(lambda n=node: n.security.certificates.authority_hashes() == (new,))
    for voter in (leader, *others[:2]):
        await eventually(lambda v=voter: v.admits)
        assert list(voter.directory.pki.glob("*.key")) == [
            key_files.ca_key_copy_path(voter.directory, new)
        ]


async def revokes_the_first_node(first: Node, second: Node, third: Node, spare: Node) -> None:
    serial, collections = first.serial, await third.state.collections()
    await eventually(lambda: serial in collections.view(CERTIFICATES))
    await first.lose()
    before = spare.serial
    await spare.trust.renew()
    assert spare.serial != before
    # Two lists with one number.
    async with trio.open_nursery() as nursery:
        nursery.start_soon(third.trust.revoke, first.name)
        nursery.start_soon(second.trust.revoke, before)
    for node in (second, third, spare):
        await eventually(lambda n=node: {serial, before} <= set(n.revoked))
    await eventually(lambda: {serial, before} <= collections.view(REVOCATIONS).keys())
    assert spare.serial not in second.revoked
    described = await second.trust.describe_authority()
    assert described == {"holders": [second.name, third.name], "warning": ""}


async def reports_the_loss_of_all_holders(spare: Node, *holders: Node) -> None:
    await eventually(lambda: not spare.trust._keys.health_problem)
    async with trio.open_nursery() as nursery:
        for holder in holders:
            nursery.start_soon(holder.lose)
    await eventually(lambda: spare.trust._keys.health_problem)
    # A holder may have rejected the node's previous certificate just before it was lost. Only a new
    # session clears that.
    spare.trust._network._handshakes.rejection_reason = ""
    health = await spare.trust.health_check(HealthDepth.SHALLOW)
    assert health.state is HealthState.DEGRADED
    assert re.search("no node.*CA key", health.message)
