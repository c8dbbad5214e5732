"""ID tokens that no working provider would send."""

from __future__ import annotations

import base64
import time

import pytest
from joserfc import jwt
from joserfc.jwk import ECKey, KeySet, OctKey

from novacron.api.logins.errors import AccountInvalidError, LoginRefusedError
from novacron.api.logins.oidc import Metadata, OidcClient, check_url, find_claim
from novacron.api.logins.records import Provider

ISSUER = "https://id.invalid"
KEY = ECKey.generate_key("P-256", {"kid": "one"})
SHARED = OctKey.import_key("s" * 32, {"kid": "shared"})


def signed(key: ECKey | OctKey = KEY, **changes: object) -> str:
    claims = {"iss": ISSUER, "aud": "us", "sub": "u1", "exp": time.time() + 3600, "nonce": "n"}
    present = {name: value for name, value in (claims | changes).items() if value is not None}
    return jwt.encode({"alg": "HS256" if key is SHARED else "ES256", "kid": key.kid}, present, key)


def subject_of(token: str) -> object:
    fields = dict.fromkeys(("label", "scopes", "name_claim", "groups_claim"), "")
    client = OidcClient(Provider(issuer=ISSUER, client_id="us", **fields), "s" * 32)
    endpoints = dict.fromkeys(("authorization_endpoint", "token_endpoint", "jwks_uri"), "")
    client.metadata = Metadata(issuer=ISSUER, **endpoints)
    return client.verify(token, KeySet([KEY, SHARED]), "n")["sub"]


def test_a_token_for_this_client_and_login_is_accepted() -> None:
    assert subject_of(signed()) == subject_of(signed(aud=["us", "them"], azp="us")) == "u1"


@pytest.mark.parametrize(
    "changes",
    [
        *({name: None} for name in ("iss", "aud", "sub", "exp", "nonce")),
        *({name: "another"} for name in ("iss", "aud", "azp", "nonce")),
        {"exp": 1_000_000},
        {"sub": ""},
        {"key": ECKey.generate_key("P-256", {"kid": "one"})},
        {"key": SHARED},
    ],
)
def test_any_other_token_is_refused(changes: dict[str, object]) -> None:
    with pytest.raises(LoginRefusedError):
        subject_of(signed(**changes))


def test_a_token_without_a_signature_is_refused() -> None:
    header = base64.urlsafe_b64encode(b'{"alg":"none","kid":"one"}').decode().rstrip("=")
    for token in (f"{header}.{signed().split('.')[1]}.", "", "a.b.c", "\u00e9"):
        with pytest.raises(LoginRefusedError):
            subject_of(token)


@pytest.mark.parametrize(
    "url", ["http://id.invalid", "javascript:alert(1)", "https://a:b@id.invalid"]
)
def test_the_provider_needs_tls_except_on_loopback(url: str) -> None:
    assert check_url("http://127.0.0.1:1/realm").path == "/realm"
    with pytest.raises(AccountInvalidError):
        check_url(url)


def test_dots_in_a_claim_lead_into_objects_unless_they_are_part_of_its_name() -> None:
    claims = {"realm_access": {"roles": ["a"]}, "https://id.invalid/groups": ["b"], "text": "c"}
    names = ("realm_access.roles", "https://id.invalid/groups", "text.more", "missing")
    assert [find_claim(claims, name) for name in names] == [["a"], ["b"], None, None]
