"""Tokens as people paste them, and whose certificates a pairing accepts."""

from __future__ import annotations

import copy
import time
from datetime import timedelta
from types import SimpleNamespace

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from novacron.cluster.state.store import MAX_VALUE_BYTES
from novacron.errors import VmInvalidError
from novacron.log.redaction import TOKEN_PREFIXES
from novacron.orchestration.frame.records.pairings import Grants, Pairing, PartnerTrust
from novacron.orchestration.sites.pairing import store
from novacron.orchestration.sites.pairing import trust as trusting
from novacron.orchestration.sites.pairing.credentials import is_signed_by, sign
from novacron.orchestration.sites.pairing.errors import SiteRefusedError
from novacron.orchestration.sites.pairing.messages import Authorities, Introduction, Report
from novacron.orchestration.sites.pairing.requests import EditSite
from novacron.orchestration.sites.pairing.tokens import SiteToken, parse_token
from novacron.security.pki.revocations import MAX_CRL_ENTRIES, Revocation, crl_builder
from tests.security.issuing import DAY, OutsideAuthority, _builder, pem

TOKEN = SiteToken("1" * 32, "2" * 64, ("3" * 64,), 0, ("dr.example:7405", "[2001:db8::1]:443"))
TEXT = TOKEN.encode()
NODE = ["urn:novacron:node:n1"]


def test_a_token_is_found_in_wrapped_and_quoted_text():
    assert parse_token(f"\ufeffnovacron site join NAME '{TEXT[:70]}\r\n> {TEXT[70:]}' ok") == TOKEN
    assert TEXT.startswith(TOKEN_PREFIXES)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (" \n", "it is empty"),
        (TEXT[:-1], "it is truncated"),
        (TEXT[:20] + TEXT[20:].swapcase(), "it is corrupt"),
        ("ncj_0123", "cluster join"),
        ("dr", "does not begin with ncp_"),
    ],
)
def test_a_bad_token_is_explained(text, why):
    with pytest.raises(VmInvalidError, match=why):
        parse_token(text)


@given(st.text())
def test_nothing_else_passes_for_a_token(text):
    with pytest.raises(VmInvalidError):
        parse_token(f"ncp_{len(text):04x}{text}")


def test_addresses_are_normalized_or_refused():
    edit = EditSite(site="dr", addresses=(" DR.example ", "2001:db8::1"))
    assert edit.addresses == ("dr.example:7405", "[2001:db8::1]:7405")
    for address in ("0.0.0.0", "https://dr.example", "dr:0", "a b", "a,b"):
        with pytest.raises(ValidationError):
            EditSite(site="dr", addresses=(address,))


def authorities(*cas, number=1, is_external=True):
    roots = tuple(pem(one.certificate).decode() for one in cas)
    return Authorities(roots=roots, number=number, is_external=is_external)


def identify(trust, certificate, *chain, their_clock=0.0):
    text, now = pem(certificate, *chain).decode(), time.time()
    node = Introduction(chain=text, authorities=Authorities(), time=now + their_clock)
    return trusting.identify(trust, certificate, node, now)


def test_only_valid_certificates_of_the_partner_are_accepted():
    ca = OutsideAuthority()
    middle, trust = OutsideAuthority("middle", ca), trusting.first_trust(authorities(ca))
    certificate, _ = middle.issue(NODE)
    assert identify(trust, certificate, middle.certificate).id == "n1"
    revoked = trust.merged(
        PartnerTrust(revoked=(f"{certificate.serial_number:x}",), revoked_number=1)
    )
    later = revoked.merged(PartnerTrust(revoked=("ff",), revoked_number=2))
    with pytest.raises(SiteRefusedError, match="its own cluster has revoked it"):
        identify(later, certificate, middle.certificate)

    stranger, hour = OutsideAuthority(), timedelta(hours=1)
    for why, chain, their_clock in (
        ("no CA of the paired site", (stranger.issue(NODE)[0], stranger.certificate), 0),
        ("names no node", (ca.issue([])[0],), 0),
        ("it is valid from", (ca.issue(NODE, ends=-hour)[0],), 0),
        ("clocks of the sites differ by 7200 s", (ca.issue(NODE, begins=hour)[0],), 7200),
    ):
        with pytest.raises(SiteRefusedError, match=why):
            identify(trust, *chain, their_clock=their_clock)


def reissued(ca, begins=-DAY, ends=100 * DAY, signer=None, padding=1):
    """The same key and name in another certificate."""
    other, filler = copy.copy(ca), x509.ObjectIdentifier("2.999.1")
    other.certificate = (
        _builder(ca.name, ca.name, ca.key, begins, ends)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.UnrecognizedExtension(filler, bytes(padding)), critical=False)
        .sign((signer or ca).key, hashes.SHA256())
    )
    return other


def reported(trust, by, offered=None, revocations=""):
    """Return the trust after a report of a node of the CA *by*."""
    report = Report(time=0, nodes=(), grants=Grants(), authorities=offered, revocations=revocations)
    return trusting.follow_report(trust, report, identify(trust, by.issue(NODE)[0]), time.time())


def test_a_node_cannot_add_a_ca_or_retire_its_own():
    ca, other = OutsideAuthority("old"), OutsideAuthority("other")
    for is_external in (False, True):
        trust = trusting.first_trust(authorities(ca, is_external=is_external))
        for listed in ((other,), (ca, other), ()):
            offered = authorities(*listed, number=2**63 - 1)
            assert reported(trust, ca, offered, "garbage") == trust
            assert trusting.follow_rotations(trust, offered, time.time()) == trust
            assert trusting.lists_unknown_ca(trust, offered) == (is_external and other in listed)


def test_an_external_ca_is_retired_only_by_a_node_of_a_younger_one():
    old, new = reissued(OutsideAuthority("old"), begins=-9 * DAY), OutsideAuthority("new")
    both = trusting.first_trust(authorities(old, new))
    assert reported(both, old, authorities(old)) == both
    assert reported(both, new, authorities(new, old)) == both
    retired = both.merged(reported(both, new, authorities(new, number=0)))
    assert retired.roots == authorities(new).roots
    assert reported(retired, new, authorities(old, new)) == retired


def test_only_an_external_ca_itself_renews_its_certificate():
    ca = OutsideAuthority()
    trust, longer = trusting.first_trust(authorities(ca)), reissued(ca, ends=200 * DAY)
    forged = reissued(ca, ends=200 * DAY, signer=OutsideAuthority())
    for useless in (forged, reissued(ca, begins=DAY, ends=200 * DAY), reissued(ca, ends=DAY)):
        assert reported(trust, ca, authorities(useless)) == trust
    assert reported(trust, ca, authorities(longer)).roots == authorities(longer).roots


def test_no_partner_can_make_its_record_too_long_to_revoke():
    ca = OutsideAuthority()
    huge = reissued(ca, ends=200 * DAY, padding=trusting.MAX_ROOTS_BYTES)
    with pytest.raises(SiteRefusedError, match="too long"):
        trusting.first_trust(authorities(huge))
    with pytest.raises(SiteRefusedError, match="too long"):
        reported(trusting.first_trust(authorities(ca)), ca, authorities(huge))

    trust = trusting.first_trust(authorities(reissued(ca, padding=47_000)))
    serials = tuple(f"{2**158 + n:x}" for n in range(MAX_CRL_ENTRIES + 9))
    fullest = Pairing(
        name="n" * 64,
        id="i" * 36,
        state="revoked",
        trust=trust.merged(PartnerTrust(revoked=serials, revoked_number=1)),
        grants=Grants(
            pools=("p" * 64,) * 64, networks=("n" * 128,) * 256, projects=("p" * 64,) * 256
        ),
        addresses=("a" * 260,) * 8,
    )
    assert len(fullest.model_dump_json()) < 0.95 * MAX_VALUE_BYTES


def test_a_serial_beyond_the_limit_is_neither_recorded_nor_accepted(monkeypatch):
    # The library cannot write a serial beyond the real limit.
    monkeypatch.setattr(trusting, "MAX_SERIAL_DIGITS", 2)
    ca, now = OutsideAuthority(), time.time()
    trust = trusting.first_trust(authorities(ca))
    listed = dict.fromkeys(("ff", "fff"), Revocation(now, ""))
    builder = crl_builder(listed, 1, ca.certificate, now).issuer_name(ca.name)
    text = pem(builder.sign(ca.key, hashes.SHA256())).decode()
    report = Report(time=0, nodes=(), grants=Grants(), revocations=text)
    node = trusting.ForeignNode("n1", (), "")
    assert trusting.follow_report(trust, report, node, now).revoked == ("ff",)
    with pytest.raises(SiteRefusedError, match="serial number is too long"):
        identify(trust, ca.issue(NODE)[0])


async def test_news_apply_at_once_but_cause_few_writes(autojump_clock):
    writes, pairing = [], Pairing(name="dr", id="1", wire_id="2")
    pairings = store.PairingStore(SimpleNamespace(publish=lambda *one: writes.append(one)), None)
    for number in range(1, 201):
        pairings.learn(pairing, PartnerTrust(revoked=(f"{number:x}",), revoked_number=number))
    assert (len(writes), len(pairings.trust(pairing).revoked)) == (store.WRITE_BURST, 200)
    await trio.sleep(store.WRITE_SECONDS + 1)
    pairings.learn(pairing, PartnerTrust())
    assert len(writes[-1][2](pairing).trust.revoked) == 200


def test_nodes_sign_with_any_key_that_a_ca_may_certify():
    ca = OutsideAuthority()
    for key in (
        ec.generate_private_key(ec.SECP384R1()),
        rsa.generate_private_key(65537, 2048),
        ed25519.Ed25519PrivateKey.generate(),
    ):
        certificate, _ = ca.issue(NODE, key=key)
        assert is_signed_by(certificate, b"text", sign(key, b"text"))
        assert not is_signed_by(certificate, b"other", sign(key, b"text"))


def test_what_a_partner_reports_is_safe_to_show():
    report = Report.model_validate(
        {
            "time": 1,
            "nodes": [{"id": "n1", "name": "a\x1b[2J\nb", "is_up": True}],
            "grants": {"storage_bytes": 2**70, "pools": ["\x07"], "more": "x"},
        }
    )
    assert report.nodes[0].name == "a [2J b"
    assert (report.grants.storage_bytes, report.grants.pools) == (2**63 - 1, (" ",))
    assert not report.grants.model_extra
