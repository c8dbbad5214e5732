"""Two holders of the CA key that work on their own files, and merge later."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from novacron.cluster.errors import TrustMessageError
from novacron.cluster.trust import messages
from novacron.cluster.trust.authority_holders import holder_status
from novacron.cluster.trust.authority_keys import CaKeyExchange
from novacron.cluster.trust.authority_records import CaRecordSync
from novacron.security.errors import JoinTokenSharedError, NotAuthorityError
from novacron.security.pki import inspection, key_files
from novacron.security.pki.issuer import CertificateIssuer
from novacron.security.pki.record_merge import AuthorityRecords, merge_into_files
from novacron.security.pki.revocations import Revocations
from tests.cluster.cluster import TrustNode, join_directory, request_for
from tests.network.authority import node_id

THIRD = node_id(3)


def opened(number: int, root: Path, first: TrustNode | None = None) -> TrustNode:
    (root / str(number)).mkdir()
    node = TrustNode(number, root / str(number))
    if first is not None:
        issuer = first.security.issuer()
        join_directory(node.directory, issuer, issuer.tokens.create_blocking()[0], node.id)
    node.security.keyring.open()
    node.security.certificates.open(node.id)
    return node


def key_exchange(node: TrustNode, service: Any = None) -> CaKeyExchange:
    unused: Any = None
    return CaKeyExchange(node.security, unused, service, unused, set(), unused)


@pytest.fixture
def nodes(tmp_path: Path) -> tuple[TrustNode, TrustNode]:
    first = opened(1, tmp_path)
    voter = opened(2, tmp_path, first)
    assert key_exchange(voter)._store_received_ca_keys(
        key_exchange(first)._export_private_ca_keys()
    )
    return first, voter


def exchange(one: CertificateIssuer, other: CertificateIssuer) -> None:
    records = merge_into_files(other, merge_into_files(one, AuthorityRecords()))
    merge_into_files(one, records)


def test_a_renewal_does_not_escape_the_revocation_of_its_node(
    nodes: tuple[TrustNode, TrustNode],
) -> None:
    first, voter = (node.security.issuer() for node in nodes)
    joined = first.join(first.tokens.create_blocking()[0], request_for(THIRD, "node-c"))
    exchange(first, voter)
    renewed = voter.renew(THIRD, joined.serial, request_for(THIRD))
    assert first.revoke("Node-C") == [joined.serial]
    exchange(first, voter)
    for node in nodes:
        assert set(node.revoked) == {joined.serial, renewed.serial}

    again = voter.join(voter.tokens.create_blocking()[0], request_for(THIRD))
    latest = voter.renew(THIRD, again.serial, request_for(THIRD))
    voter.revoke(again.serial)
    exchange(voter, first)
    assert again.serial in nodes[0].revoked
    assert latest.serial not in nodes[0].revoked


def test_a_rejoin_is_remembered_as_long_as_the_revocation_before_it(
    nodes: tuple[TrustNode, TrustNode],
) -> None:
    """The revoked certificate was issued when `security.certificate_days` was higher."""
    issuer = nodes[0].security.issuer()
    now, day = issuer.now(), 86400.0
    entry = issuer.own_entry()._replace(node_id=THIRD, token="a join", reason="unspecified")
    revoked = entry._replace(serial="1", revoked=now - 70 * day, node_revoked=True)
    rejoin = entry._replace(serial="2", not_after=now - 40 * day)
    issuer.ledger.write([revoked, rejoin, entry._replace(serial="3", token=None)])
    assert merge_into_files(issuer, AuthorityRecords()).certificates["3"].is_valid(now)


def test_a_voter_revokes_the_first_node(nodes: tuple[TrustNode, TrustNode]) -> None:
    first, voter = (node.security.issuer() for node in nodes)
    exchange(first, voter)
    assert voter.revoke(nodes[0].id) == [nodes[0].security.certificates.material.serial]


def test_a_newer_list_of_another_voter_revives_no_certificate(
    nodes: tuple[TrustNode, TrustNode], tmp_path: Path
) -> None:
    first, voter = nodes
    spare = opened(3, tmp_path, first)
    serials = [digit * 32 for digit in "123"]
    first.security.issuer().revoke(serials[0])
    for serial in serials[1:]:
        voter.security.issuer().revoke(serial)
    certificates = spare.security.certificates
    for node in nodes:
        pem = node.security.certificates.revocations.current.pem
        assert certificates.revocations.install_blocking(pem)
    restarted = Revocations(spare.directory)
    restarted.open_blocking(certificates.authority_hashes(), tuple)
    assert all(map(certificates.revocations.find, serials))
    assert all(map(restarted.find, serials))


def test_only_a_token_that_no_other_voter_knows_is_used_without_a_quorum(
    nodes: tuple[TrustNode, TrustNode],
) -> None:
    issuer = nodes[1].security.issuer()
    own, shared = (issuer.tokens.create_blocking()[0] for _ in range(2))
    issuer.tokens.begin_publishing_blocking(shared)
    with pytest.raises(JoinTokenSharedError):
        issuer.join(shared, request_for(THIRD))
    assert issuer.join(own, request_for(THIRD)).node_id == THIRD


def test_a_copy_makes_no_founder_and_ends_with_a_rejoin(nodes: tuple[TrustNode, TrustNode]) -> None:
    first, voter = nodes
    certificates = voter.security.certificates
    assert (certificates.holds_authority_key, certificates.is_first_node) == (True, False)
    foreign = inspection.serialize_private_key(inspection.generate_p256_key(), Encoding.DER)
    assert key_exchange(voter)._store_received_ca_keys([foreign]) == []
    issuer = first.security.issuer()
    token = issuer.tokens.create_blocking(node_id=voter.id)[0]
    join_directory(voter.directory, issuer, token, voter.id)
    assert key_files.list_ca_key_copies(voter.directory) == []


def test_a_voter_takes_only_ledger_entries_that_the_ca_key_has_signed(
    nodes: tuple[TrustNode, TrustNode],
) -> None:
    unused: Any = None
    first, voter = (CaRecordSync(node.security, unused, unused, set()) for node in nodes)
    entry = nodes[0].security.issuer().own_entry()
    message = messages.unpack(messages.IssuedRecord, first._sign_ledger_entry(entry))
    with pytest.raises(TrustMessageError):
        voter._import_ledger_entry(
            message._replace(entry=message.entry.replace(b"localhost", b"other"))
        )
    voter._import_ledger_entry(message)
    assert entry in nodes[1].security.issuer().ledger.read()


@pytest.mark.parametrize(("hsm", "why"), [(True, "HSM"), (False, "external etcd")])
async def test_a_key_that_stays_is_named_as_a_single_point_of_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hsm: bool, why: str
) -> None:
    first = opened(1, tmp_path)
    monkeypatch.setattr(type(first.security), "master_key_in_hsm", hsm)
    keys = key_exchange(first, SimpleNamespace(external=["etcd"]))
    with pytest.raises(NotAuthorityError, match="HSM" if hsm else "no etcd"):
        await keys.handle_key_request(cast(Any, SimpleNamespace(node_id=THIRD)))
    network: Any = SimpleNamespace(nodes=lambda: [{"node_id": first.id, "name": "node-a"}])
    described = await holder_status(first.security, network, (), external_etcd=not hsm)
    assert described["holders"] == ["node-a"]
    assert described["warning"].startswith("node-a is a single point of failure")
    assert why in described["warning"]


@pytest.mark.parametrize("name", ["Node_B", "a..b", "b-", "7"])
def test_a_certificate_holds_the_name_that_its_token_was_bound_to(
    nodes: tuple[TrustNode, TrustNode], name: str
) -> None:
    issuer = nodes[1].security.issuer()
    joined = issuer.join(issuer.tokens.create_blocking(node_name=name)[0], request_for(THIRD))
    renewed = issuer.renew(THIRD, joined.serial, request_for(THIRD))
    certificate = inspection.load_certificates(renewed.certificate.encode(), "")[0]
    assert inspection.host_names(certificate) == [name.lower()]
    der = certificate.public_bytes(Encoding.DER)
    assert nodes[0].security.certificates.identify(der).node_id == THIRD
