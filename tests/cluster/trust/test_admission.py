"""Whom a holder of the CA key admits, and what a stranger can make it do."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from novacron.cluster.errors import NodeInitializedError
from novacron.cluster.tokens.lookups import MAX_CONCURRENT_LOOKUPS
from novacron.cluster.trust.authority_records import CaRecordSync
from novacron.cluster.trust.join import _refuse_if_ca_has_dependents
from novacron.network.members import Member
from tests.cluster.cluster import TrustNode, request_for
from tests.network.authority import node_id

OLD, NEW = node_id(2), node_id(3)


@pytest.mark.parametrize(
    ("name", "address", "replaces"),
    [("Node-B", "192.0.2.11", True), ("node-b", "192.0.2.12", False), ("x", "192.0.2.11", False)],
)
async def test_a_host_that_is_reinstalled_after_its_removal_gets_its_address(
    tmp_path: Path, nursery: trio.Nursery, name: str, address: str, replaces: bool
) -> None:
    """Its old certificate has the host's name, not the node's."""
    first = TrustNode(1, tmp_path)
    await first.start(nursery)
    issuer = first.security.issuer()
    old = issuer.join(issuer.tokens.create_blocking()[0], request_for(OLD, "host-7", "192.0.2.11"))
    first.network.members.merge_record(
        Member(OLD, "node-b", "", 1), removed=False, by_operator=False
    )
    assert await first.network.remove_member(OLD)

    admission = await first.trust.admission()
    token = await admission.create_token(name, None)
    new, _ = await admission.join(token.id, request_for(NEW, "host-7", address))
    assert (old.serial in first.revoked) == replaces
    taken = {"host-7", address} & {"host-7", "192.0.2.11"}
    assert set(new.left_out) == (set() if replaces else taken)
    await first.stop()


async def test_unknown_join_tokens_do_not_pile_up_behind_the_shared_state(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = []

    async def read(*args: object, within: float) -> None:
        reads.append(args)
        await trio.sleep_forever()

    security: Any = SimpleNamespace(
        certificates=None, join_tokens=SimpleNamespace(find_by_id={}.get)
    )
    service: Any = SimpleNamespace(collections=SimpleNamespace(read=read))
    records = CaRecordSync(security, service, service, set())
    monkeypatch.setattr(records, "_shares_records_with_voters", lambda: True)
    for number in range(2 * MAX_CONCURRENT_LOOKUPS):
        nursery.start_soon(records.fetch_token, f"ncj_{number:016x}_{'a' * 43}", "192.0.2.99")
    await trio.testing.wait_all_tasks_blocked()
    assert len(reads) == MAX_CONCURRENT_LOOKUPS


def test_the_first_node_rejoins_its_own_cluster_without_force(tmp_path: Path) -> None:
    first = TrustNode(1, tmp_path)
    first.security.keyring.open()
    first.security.certificates.open(first.id)
    issuer, (own,) = first.security.issuer(), first.security.certificates.authority_hashes()
    issuer.join(issuer.tokens.create_blocking()[0], request_for(OLD))
    with pytest.raises(NodeInitializedError):
        _refuse_if_ca_has_dependents(first.directory, own, False, issuer.now())
    issuer.ledger.write([entry._replace(holder=True) for entry in issuer.ledger.read()])
    _refuse_if_ca_has_dependents(first.directory, own, False, issuer.now())
    with pytest.raises(NodeInitializedError):
        _refuse_if_ca_has_dependents(first.directory, "0" * 64, False, issuer.now())
