"""Changes of the identity provider on a node that is no voter."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from novacron.api.logins.errors import LoginUnavailableError
from novacron.api.operations.base_requests import Nothing
from tests.api.logins.people import HOME, PASSWORD, Visitor, admin_of, services_of
from tests.api.nodes import Pair
from tests.identity_provider_profiles import SECRET, Standard, serving


@pytest.mark.slow
async def test_a_voter_edits_and_tests_unless_its_release_lacks_the_operation(pair: Pair) -> None:
    await admin_of(pair.a).ok("POST /users", name="ada", role="admin", password=PASSWORD)
    ada = await Visitor(pair.b).log_in("ada")
    with serving(Standard) as provider:
        client = {"client_id": "novacron", "client_secret": SECRET}
        await ada.ok("POST /provider", issuer=provider.issuer, name_claim="sub", **client)
        await ada.ok("PATCH /provider", label="ID")
        device = (await ada.ok("POST /provider/test", redirect_uri="https://b/"))["device"]
        provider.sign_in(device["url"])
        proof = {"code": device["device_code"], "verifier": device["verifier"]}
        assert (await ada.ok("POST /provider/test/finish", **proof))["person"]["user"] == "u1"
    assert (await ada.ok("GET /login"))["provider"] == "ID"

    caller = SimpleNamespace(credential=ada.token, source=HOME, if_match=(), if_none_match=False)
    with pytest.raises(LoginUnavailableError, match="earlier release"):
        await services_of(pair.b).relay.call("of.a.later.release", Nothing(), caller, first=False)
