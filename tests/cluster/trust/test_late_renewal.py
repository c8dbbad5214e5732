"""Nodes whose certificates expired while they were off: who comes back by itself, and who not."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from cryptography.hazmat.primitives.serialization import Encoding

from novacron.errors import NovaCronError
from novacron.network.members import Member
from novacron.parsing.address import split_address
from novacron.security.errors import (
    CertificateError,
    PeerRejectedError,
    RenewalPendingError,
    RevokedError,
)
from novacron.security.pki import inspection, late_renewal
from novacron.security.pki.authority_copy import VoterAuthority
from novacron.security.pki.material import LATE_RENEWAL_PREAMBLE
from novacron.security.pki.record_merge import merge_ledger
from novacron.security.pki.requests import check_csr
from novacron.security.pki.rotation import CaRotation
from tests.cluster.cluster import TrustNode, new_key
from tests.waiting import until

DAY = 86400.0


class Site:
    """The first node, a voter and a non-voter, set up 200 days ago and then switched off.

    TLS reads the real clock, so the test moves the past instead of the present.
    """

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.root, self.days_ago = root, 200.0
        real = time.time
        monkeypatch.setattr(time, "time", lambda: real() - self.days_ago * DAY)
        self.first, self.voter, self.other = (TrustNode(n, root / f"n{n}") for n in (1, 2, 3))

    async def found(self) -> None:
        async with self.running(self.first):
            await self.voter.join(self.first)
            await self.other.join(self.first, "other.example")
            issuer = self.first.security.issuer()
            key = issuer.authority.load_key(issuer.authority.hashes()[0])
            entries = merge_ledger(issuer, [])
        async with self.running(self.voter):
            authority = cast(VoterAuthority, self.voter.security.issuer().authority)
            authority.store_keys([inspection.serialize_private_key(key, Encoding.DER)])
            merge_ledger(self.voter.security.issuer(), entries)

    @asynccontextmanager
    async def running(self, node: TrustNode, *seeds: TrustNode) -> AsyncIterator[None]:
        node.security.certificates.seeds = [seed.address for seed in seeds]
        failure = None
        async with trio.open_nursery() as nursery:
            try:
                await node.start(nursery)
                yield
            except NovaCronError as exc:
                failure = exc  # raised outside the nursery, which would wrap it
            finally:
                await node.stop()
                nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def refusal(self, node: TrustNode, *seeds: TrustNode) -> str:
        """Why *node* does not start; its certificate must be unchanged."""
        before = (node.directory.pki / "node.pem").read_bytes()
        with pytest.raises(RenewalPendingError) as caught:
            async with self.running(node, *seeds):
                pass
        assert (node.directory.pki / "node.pem").read_bytes() == before
        return caught.value.why


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    made = Site(tmp_path, monkeypatch)
    await made.found()
    made.days_ago = 0
    return made


def certificate_of(node: TrustNode) -> Any:
    return inspection.load_certificates((node.directory.pki / "node.pem").read_bytes(), "")[0]


def serial_of(node: TrustNode) -> str:
    return f"{certificate_of(node).serial_number:x}"


async def test_voters_renew_at_boot_and_the_others_through_them(site: Site) -> None:
    assert "no node is reachable" in await site.refusal(site.other)
    async with site.running(site.first), site.running(site.voter):
        await site.voter.network.reach(site.first.address)
        async with site.running(site.other, site.voter):
            await site.other.network.reach(site.first.address)
    assert not list(site.other.directory.pki.glob("renewal-*"))
    for node, action in ((site.other, "certificate.renew"), (site.voter, "renew_expired")):
        assert any(f'{action}"' in log.read_text() for log in node.directory.audit.glob("*.*"))


async def test_a_running_node_renews_after_its_clock_has_caught_up(site: Site) -> None:
    async with site.running(site.first):
        site.days_ago = 199
        async with site.running(site.other, site.first):
            site.days_ago = 0
            await site.other.trust.renew()
            await site.other.network.reach(site.first.address)


async def test_an_expired_certificate_opens_no_session(site: Site) -> None:
    async with site.running(site.first):
        with pytest.raises(PeerRejectedError):
            site.first.security.certificates.identify(
                certificate_of(site.other).public_bytes(Encoding.DER)
            )


@pytest.mark.parametrize("days_ago", [199, 50], ids=["before expiry", "after expiry"])
@pytest.mark.parametrize("by_serial", [False, True], ids=["node", "serial"])
async def test_a_revoked_node_stays_out(site: Site, days_ago: int, by_serial: bool) -> None:
    site.days_ago = days_ago
    async with site.running(site.first):
        issuer = site.first.security.issuer()
        for node in (site.voter, site.other):
            assert issuer.revoke(serial_of(node) if by_serial else node.id) == [serial_of(node)]
    site.days_ago = 0
    async with site.running(site.first):
        # Prunes the ledger and the CRL. A node that joined later has only the present CRL.
        site.first.security.issuer().revoke("ab" * 16)
    (site.first.directory.pki / "crl-earlier.json").unlink(missing_ok=True)
    async with site.running(site.first):
        assert "revoked" in await site.refusal(site.other, site.first)
        # The voter has not heard of it, and renews with its own key: both itself and the other.
        async with site.running(site.voter), site.running(site.other, site.voter):
            await site.voter.trust.renew()
            for node in (site.voter, site.other):
                with pytest.raises(RevokedError):
                    await node.network.reach(site.first.address)
                denied = site.first.security.certificates.revocations.revoked_serials()
                assert serial_of(node) in denied  # for etcd


async def test_a_voter_revoked_while_off_cannot_renew_its_way_in_before_expiry(site: Site) -> None:
    site.days_ago = 199
    async with site.running(site.first):
        site.first.security.issuer().revoke(site.voter.id)
        async with site.running(site.voter):
            await site.voter.trust.renew()
        with pytest.raises(PeerRejectedError):
            site.first.security.certificates.identify(
                certificate_of(site.voter).public_bytes(Encoding.DER)
            )


async def test_the_first_node_stays_revoked_too(site: Site) -> None:
    async with site.running(site.voter):
        site.voter.security.issuer().revoke(site.first.id)
        async with site.running(site.first):
            with pytest.raises(RevokedError):
                await site.first.network.reach(site.voter.address)


async def test_a_voter_that_knows_of_its_revocation_does_not_start(site: Site) -> None:
    async with site.running(site.first):
        site.first.security.issuer().revoke(site.voter.id)
    shutil.copy(site.first.directory.pki / "crl.pem", site.voter.directory.pki)
    with pytest.raises(CertificateError, match="revoked"):
        async with site.running(site.voter):
            pass


async def test_a_revoked_node_can_join_again_and_renew(site: Site) -> None:
    async with site.running(site.first):
        assert site.first.security.issuer().revoke("other.example") == [serial_of(site.other)]
        await site.other.join(site.first)
        async with site.running(site.other):
            await site.other.network.reach(site.first.address)
            await site.other.trust.renew()
        found = certificate_of(site.other).public_bytes(Encoding.DER)
        assert site.first.security.certificates.identify(found).node_id == site.other.id


async def test_a_removed_node_stays_out_even_with_the_key_of_the_ca(site: Site) -> None:
    async with site.running(site.first):
        for node in (site.voter, site.other):
            member = Member(node.id, node.id[:8], "", 1)
            site.first.network.members.merge_record(member, removed=True, by_operator=True)
        assert "removed" in await site.refusal(site.other, site.first)
        async with site.running(site.voter):
            await site.voter.trust.renew()
            with pytest.raises(RevokedError, match="removed"):
                await site.voter.network.reach(site.first.address)


async def test_only_the_last_certificate_of_a_node_is_renewed(site: Site) -> None:
    backup = (site.other.directory.pki / "node.pem").read_bytes()
    async with site.running(site.first):
        async with site.running(site.other, site.first):
            pass
        (site.other.directory.pki / "node.pem").write_bytes(backup)
        assert "later certificate" in await site.refusal(site.other, site.first)


async def test_a_lost_response_is_repeated(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def lose(*arguments: object) -> None:
        raise CertificateError("the response was lost")

    async with site.running(site.first):
        with monkeypatch.context() as patch:
            patch.setattr(late_renewal, "_install", lose)
            await site.refusal(site.other, site.first)
        issued = site.first.security.issuer().ledger.read()[-1].serial
        async with site.running(site.other, site.first):
            assert serial_of(site.other) == issued


async def test_a_forged_response_installs_nothing(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def files() -> list[bytes]:
        names = ("node.pem", "ca.pem", "crl.pem")
        return [(site.other.directory.pki / name).read_bytes() for name in names]

    def trust_of(node: TrustNode) -> dict[str, str]:
        """Revoke something and begin a rotation; return the resulting files."""
        issuer = node.security.issuer()
        issuer.revoke(f"{issuer._revocations.current.number + 1:x}" * 32)
        if issuer.authority.bundle() is None:
            CaRotation(issuer).begin()
        crl = (node.directory.pki / "crl.pem").read_text()
        return {"authority": issuer.authority.path.read_text(), "revocations": crl}

    stranger = TrustNode(4, tmp_path / "stranger")
    async with site.running(stranger), site.running(site.first):
        foreign_root = {"authority": stranger.security.issuer().authority.path.read_text()}
        foreign, older = trust_of(stranger), trust_of(site.first)
        CaRotation(site.first.security.issuer()).abort()
        for name, text in zip(("ca.pem", "crl.pem"), trust_of(site.first).values(), strict=True):
            (site.other.directory.pki / name).write_text(text)
        before = files()
        for forged in (
            {},
            foreign_root,
            foreign,
            older,
            older | {"revocations": foreign["revocations"]},
        ):

            def answer(
                connection: object, line: bytes, deadline: float, forged: Any = forged
            ) -> Any:
                csr = check_csr(json.loads(line[len(LATE_RENEWAL_PREAMBLE) :])["request"].encode())
                authority = stranger.security.issuer().authority
                made = authority.certify(csr.key, csr.node_id, (), 90, time.time(), 300)
                return forged | {"certificate": inspection.as_pem(made).decode()}

            monkeypatch.setattr(late_renewal, "_exchange", answer)
            assert "no node renewed it" in await site.refusal(site.other, site.first)
            assert files() == before


async def test_a_request_that_never_ends_is_cut_off(site: Site) -> None:
    async with (
        site.running(site.first),
        await trio.open_tcp_stream(*split_address(site.first.address)) as stream,
    ):
        await stream.send_all(LATE_RENEWAL_PREAMBLE + b"x" * late_renewal.MAX_REQUEST_BYTES)
        assert b"malformed" in b"".join([part async for part in stream])


async def test_bad_requests_get_no_certificate(site: Site, tmp_path: Path) -> None:
    async def ask(line: bytes) -> dict[str, str]:
        async with await trio.open_tcp_stream(*split_address(site.first.address)) as stream:
            await stream.send_all(LATE_RENEWAL_PREAMBLE + line + b"\n")
            return dict(json.loads(b"".join([part async for part in stream])))

    def request(node: TrustNode, **changes: object) -> bytes:
        source = cast(Any, node.security.certificates._open_built_in_ca_source(node.id))
        made = late_renewal.build_request(source, new_key()[1].encode())
        return json.dumps(made._asdict() | changes).encode()

    site.days_ago = 200
    stranger = TrustNode(3, tmp_path / "stranger")  # the same id under another CA
    async with site.running(stranger):
        pass
    site.days_ago = 1
    stale = request(site.other)
    site.days_ago = 0
    async with site.running(site.first):
        before = site.first.security.issuer().ledger.read()
        for line, why in (
            (b"[]", "malformed"),
            (b"\xff", "malformed"),
            (request(site.other, proof="00"), "not signed by the certificate's key"),
            (request(site.other, request=json.loads(stale)["request"]), "not signed"),
            (request(stranger), "not signed by a CA"),
            (stale, "clocks differ"),
            (request(site.first), "has not expired"),
        ):
            response = await ask(line)
            assert list(response) == ["refused"]
            assert why in response["refused"]
        assert site.first.security.issuer().ledger.read() == before
        assert "certificate" in await ask(request(site.other))


async def test_a_voter_that_booted_with_its_clock_ahead_starts_once_it_is_set(site: Site) -> None:
    site.days_ago = -20 * 365  # beyond the end of the CA's certificate too
    async with site.running(site.voter):
        pass
    site.days_ago = 0
    async with site.running(site.first), site.running(site.voter):
        await site.voter.network.reach(site.first.address)
        certificates = site.voter.security.certificates
        await until(lambda: certificates.material.not_after < time.time() + 91 * DAY)


async def test_nodes_come_back_after_the_certificate_of_the_ca_has_expired(site: Site) -> None:
    site.days_ago = -20 * 365
    async with site.running(site.voter), site.running(site.other, site.voter):
        assert site.other.security.certificates.material.ca_not_after > time.time()
