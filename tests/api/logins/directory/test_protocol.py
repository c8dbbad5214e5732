"""What is sent to a directory and what is not, against a mock that accepts every bind."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
import sansldap as ldap

from novacron.api.logins.directory import connection
from novacron.api.logins.directory.connection import parse_server
from novacron.api.logins.directory.servers import Servers
from novacron.api.logins.errors import AccountInvalidError
from novacron.api.logins.records import Directory
from tests.api.logins.directory.mock import ADA, MockDirectory, mock_directory
from tests.api.logins.people import Visitor, admin_of
from tests.api.nodes import Node


async def problem_with(mock: MockDirectory, **changes: object) -> str:
    [error] = (await Servers(Directory(**mock.request() | changes), "x").probe()).values()
    return error.why if error else ""


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        (" LDAPS://DC1.Corp.Test:636/ ", "ldaps://dc1.corp.test"),
        ("dc1.corp.test", "ldaps://dc1.corp.test"),
        ("dc1:389", "ldap://dc1"),
        ("ldap://[::1]:1389", "ldap://[::1]:1389"),
    ],
)
def test_a_server_is_named_as_people_write_it(typed: str, meant: str) -> None:
    assert str(parse_server(typed)) == meant


@pytest.mark.parametrize(
    "typed", ["", "https://dc1", "ldaps://dc1/DC=corp", "ldaps://a:b@dc1", "dc1:x", "dc 1", "[::1"]
)
def test_other_addresses_are_refused(typed: str) -> None:
    with pytest.raises(AccountInvalidError):
        parse_server(typed)


@pytest.mark.slow
async def test_an_empty_password_reaches_no_server_and_a_name_stays_text(
    node: Node, tmp_path: Path
) -> None:
    admin, guest = admin_of(node), Visitor(node)
    async with mock_directory(tmp_path / "mock") as mock:
        await admin.ok("POST /directory", **mock.request())
        await admin.ok("POST /groups/map", group="staff", role="viewer")
        mock.binds.clear()
        for empty in ("", "\0", "\0secret"):
            assert await guest.refusal("ada", empty) == "login.refused"
        assert ADA not in dict(mock.binds)
        await guest.log_in("ada", "anything")
        assert (ADA, "anything") in mock.binds

        name = "*)(uid=*))(|(cn=\\2a"
        await guest.refusal(name)
        assert ldap.FilterAnd([ldap.FilterEquality("uid", name.encode())]) in mock.filters


@pytest.mark.slow
async def test_the_stored_password_goes_to_no_server_that_a_new_ca_vouches_for(
    node: Node, tmp_path: Path
) -> None:
    admin = admin_of(node)
    async with mock_directory(tmp_path / "a") as mock, mock_directory(tmp_path / "b") as other:
        await admin.ok("POST /directory", **mock.request())
        own, new = mock.request()["ca_certificate"], other.request()["ca_certificate"]
        for ca in (new, own + new, ""):
            body = {"servers": [other.url], "ca_certificate": ca}
            assert "for a new CA" in (await admin.send("PATCH /directory", body)).text
        assert other.binds == []
        await admin.ok("PATCH /directory", ca_certificate=own + new, bind_password="x")
        await admin.ok("PATCH /directory", ca_certificate=own)

        catalog = {"servers": ["ldaps://127.0.0.1:3269"]}
        assert "global catalog" in (await admin.send("PATCH /directory", catalog)).text


async def test_no_password_is_sent_without_verified_tls(tmp_path: Path) -> None:
    async with mock_directory(tmp_path / "plain", has_tls=False) as plain:
        assert "refuses StartTLS" in await problem_with(plain)
        assert await problem_with(plain, servers=[plain.url.replace("ldap", "ldaps")])
    async with mock_directory(tmp_path / "mock") as mock:
        other_ca = plain.request()["ca_certificate"]
        assert "not trusted" in await problem_with(mock, ca_certificate=other_ca)
        assert "not trusted" in await problem_with(mock, ca_certificate="")
        mock.context.load_cert_chain(*mock.tls.issue("other", names=["dc2.invalid"]))
        assert "mismatch" in await problem_with(mock)
    assert plain.binds == mock.binds == []


async def test_a_damaged_response_is_a_fault_of_that_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with mock_directory(tmp_path) as mock:
        assert await problem_with(mock) == ""
        mock.garbage = b"\x30\x84\x7f\xff\xff\xff" + bytes(connection.MAX_RESPONSE_BYTES)
        assert "exceeds 2 MiB" in await problem_with(mock)
        monkeypatch.setattr(connection, "REQUEST_SECONDS", 0.02)
        chance = random.Random(1)
        for _ in range(30):
            mock.garbage = b"\x30\x0c\x02\x01\x01\x61" + chance.randbytes(8)
            assert await problem_with(mock)


async def test_a_connection_outlasts_message_numbers_of_one_byte(tmp_path: Path) -> None:
    async with mock_directory(tmp_path) as mock:
        servers = Servers(Directory(**mock.request()), "x")
        async with servers.answering(lambda reader: reader.find("ada")) as (reader, found):
            for _ in range(300):
                assert await reader.find("ada") == found
