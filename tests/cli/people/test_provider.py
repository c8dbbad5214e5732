"""``provider set``, ``edit`` and ``test``, and what a new issuer does to the users."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.api.logins import provider_settings
from novacron.api.logins.accounts import Accounts, no_quorum_error
from novacron.api.logins.records import USERS
from novacron.cli.people import last_administrator, provider_changes
from novacron.cluster.state.component import StateComponent
from tests.api.calling import concluded
from tests.api.logins.people import PASSWORD, Visitor, services_of
from tests.api.logins.people import patience as patience
from tests.api.logins.test_provider import as_declared
from tests.cli.people.console import Console, console_of
from tests.identity_provider_profiles import DEVICE_SECRET, PAGE, SECRET, Person, Standard, serving

pytestmark = pytest.mark.slow


async def test_set_replaces_edit_keeps_and_test_shows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with serving(Standard) as provider:
        async with console_of(tmp_path, monkeypatch, capsys) as console:
            run, admin = console.run, console.admin
            assert "no identity provider" in await run("provider edit --label x", fails=1)
            line = f"provider set {provider.issuer} --client-id novacron"
            options = "--groups-claim roles --label ID --device-client-id tv"
            assert "no login was tried" in await run(f"{line} {options}", "old", DEVICE_SECRET)
            stored = (await console.node.real[StateComponent].collections()).records()
            assert DEVICE_SECRET.encode() not in b"".join(stored.values())
            before = await admin.ok("GET /provider")
            assert "changed client secret" in await run("provider edit --secret", SECRET)
            assert await admin.ok("GET /provider") == before
            assert (await concluded(console.node, "provider.edit"))[-1]["details"][
                "settings"
            ] == "client_secret"
            assert "nothing to change" in await run("provider edit", fails=1)
            await run("provider edit --issuer http://id.invalid", fails=1)
            provider.path = "/other"
            moved = {"issuer": provider.issuer, "client_secret": "new"}
            kept = (await admin.send("PATCH /provider", moved)).json()
            assert "cannot keep a client secret" in kept["detail"], "that of the device client"
            provider.path = ""
            as_declared("provider.edit", await admin.ok("PATCH /provider", label="x", dry_run=True))
            assert await admin.ok("GET /provider") == before
            assert "reset label: ID -> 127.0.0.1" in await run("provider edit --label ''")

            replaced = await run(line, SECRET)
            assert "reset groups claim: roles -> groups" in replaced
            assert "reset device client id: tv -> none" in replaced
            assert "reset" not in await run(line, SECRET)

            provider.person.claims = {"title": "\x1b[2J"}
            refused = await console.try_login(provider.sign_in, fails=1)
            assert 'groups: ["platform"]' in refused
            assert ("group map" in refused, "\x1b" in refused) == (True, False)
            await admin.ok("POST /groups/map", group="platform", role="viewer")
            shown = await console.try_login(provider.sign_in)
            assert "user:   grace (new)\ngroups: platform\nroles:  viewer\n" in shown

            # A test changes nothing of a user who exists.
            await console.by_browser(provider.sign_in)
            await admin.ok("PATCH /users/grace", role="admin")
            users, provider.person.groups = await console.users(), ["platform", "new"]
            tried = json.loads(await console.try_login(provider.sign_in, "--json"))
            assert (tried["is_new"], tried["cluster_role"]) == (False, "admin")
            assert await console.users() == users
            assert len((await admin.ok("GET /logins"))["logins"]) == 1

            provider.has_device_flow = False
            assert "offers no device flow" in await run(line, SECRET)
            begun = await admin.ok("POST /provider/test", redirect_uri=PAGE)
            redirect = as_declared("provider.test.begin", begun)["redirect"]
            code = provider.sign_in(redirect["url"]).partition("code=")[2].partition("&")[0]
            proof = {"code": code, "verifier": redirect["verifier"], "redirect_uri": PAGE}
            result = await admin.ok("POST /provider/test/finish", **proof)
            assert as_declared("provider.test.finish", result)["person"]["user"] == "grace"
            assert "not the provider's" in await console.try_login(lambda url: PAGE, fails=1)


class Company:
    """People at a provider whose URL changes. Ada has a role of her own, and Mal is disabled."""

    def __init__(self, console: Console, provider: Standard) -> None:
        self.console, self.provider = console, provider

    async def begin(self) -> str:
        """Start anew, and return the issuer."""
        admin = self.console.admin
        for name in await self.console.users():
            await admin.ok(f"DELETE /users/{name}")
        await admin.ok("POST /provider", **self.move("/first"))
        await admin.ok("POST /groups/map", group="platform", role="viewer")
        for subject, name in (("1", "ada"), ("2", "mal"), ("3", "zoe")):
            await self.log_in(subject, name)
        await admin.ok("PATCH /users/ada", role="admin")
        await admin.ok("PATCH /users/mal", role="admin", disabled=True)
        return self.provider.issuer

    def move(self, path: str) -> dict[str, str]:
        self.provider.path = path
        return {"issuer": self.provider.issuer, "client_id": "novacron", "client_secret": SECRET}

    async def log_in(self, subject: str, name: str) -> Any:
        self.provider.person = Person(subject, name)
        return await self.console.by_browser(self.provider.sign_in)

    async def check_mal_is_out(self) -> None:
        for subject, name in (("2", "mal"), ("2", "renamed"), ("new subject", "Mal")):
            assert (await self.log_in(subject, name))["detail"].startswith("mal may not log in")
        # An earlier release takes the first user with the issuer and the subject.
        users = services_of(self.console.node).accounts.view(USERS).values()
        found = [one for one in users if (one.issuer, one.subject) == (self.provider.issuer, "2")]
        assert [one.disabled for one in found] == [True]

    async def is_stranger(self, subject: str, name: str) -> bool:
        user, role = await self.log_in(subject, name)
        return user.startswith(f"{name}-") and role == "viewer"


async def test_a_new_issuer_keeps_the_disabled_out_and_carries_over_on_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with serving(Standard) as provider:
        async with console_of(tmp_path, monkeypatch, capsys) as console:
            run, admin, company = console.run, console.admin, Company(console, provider)

            # Unattended, nobody is carried over. That can be made up for.
            first = await company.begin()
            second = company.move("/second")["issuer"]
            told = await run(f"provider set {second} --client-id novacron", SECRET)
            assert f"not carried over: 3 users (1 disabled) of {first}" in told
            await company.check_mal_is_out()
            assert await company.is_stranger("1", "ada")
            told = await run(f"provider edit --carry-over-from {first}")
            assert "carried over 2 users" in told
            assert "already have a new user: ada" in told
            [twin] = [name for name in await console.users() if name.startswith("ada-")]
            await admin.ok(f"DELETE /users/{twin}")
            assert "carried over 1 user " in await run(f"provider edit --carry-over-from {first}/")
            assert "carried over 0 users" in await run(f"provider edit --carry-over-from {first}")
            assert (await admin.ok("GET /logins"))["logins"] == [], "no login returns"
            assert await company.log_in("1", "renamed") == ("ada", "admin")
            assert await company.is_stranger("4", "zoe"), "never by name"
            await company.check_mal_is_out()

            # Nor does the subject get the roles of a disabled user who is enabled later.
            await company.begin()
            await run("provider remove --yes")
            await admin.ok("POST /provider", **company.move("/second"))
            await company.check_mal_is_out()
            assert (await admin.ok("PATCH /users/mal", disabled=False))["cluster_role"] is None
            assert await company.is_stranger("2", "mal")
            await admin.ok("POST /provider", **company.move("/first"))
            assert await company.log_in("2", "mal") == ("mal", "admin")

            # One who is disabled after the change.
            await company.begin()
            await admin.ok("POST /provider", **company.move("/second"))
            await admin.ok("PATCH /users/zoe", disabled=True)
            assert "disabled" in (await company.log_in("3", "other"))["detail"]
            await admin.ok("POST /provider", **company.move("/first"))
            assert "disabled" in (await company.log_in("2", "other"))["detail"]
            assert (await console.users())["mal"]["issuer"] == first

            # One whose new user is disabled, and then removed as the carry-over advises.
            await company.begin()
            await admin.ok("POST /provider", **company.move("/second"))
            twin, _ = await company.log_in("1", "ada")
            await admin.ok(f"PATCH /users/{twin}", disabled=True)
            await admin.ok("PATCH /users/ada", disabled=False)  # As an earlier release left her.
            assert "same subject: ada\n" in await run(f"provider edit --carry-over-from {first}")
            await admin.ok(f"DELETE /users/{twin}")
            assert "carried over 1 user " in await run(f"provider edit --carry-over-from {first}")
            assert "disabled" in (await company.log_in("1", "ada"))["detail"]

            with monkeypatch.context() as terminal:
                terminal.setattr(provider_changes, "can_ask", lambda args: True)
                for answer in ("n", "y"):
                    await company.begin()
                    company.move("/second")
                    line = f"provider edit --issuer {second}"
                    assert "cannot keep a client secret" in await run(line, fails=1)
                    wrong = f"{line} --secret --carry-over-from {second}x"
                    assert f"those of {first}" in await run(wrong, SECRET, fails=1)
                    asked = await run(f"{line} --secret", SECRET, answer)
                    assert "3 users (1 disabled)" in asked.partition("Carry the users over?")[0]
                    await company.check_mal_is_out()
                    assert await company.is_stranger("1", "ada") == (answer == "n")

            # The quorum is lost after the first of several commits.
            await company.begin()
            commit = Accounts.commit

            async def commit_once(accounts: Accounts, *arguments: Any) -> bool:
                if accounts.provider.issuer == second:
                    raise no_quorum_error("it is a test")
                return await commit(accounts, *arguments)

            monkeypatch.setattr(provider_settings, "MAX_CHANGES", 2)
            request = company.move("/second") | {"carry_over_from": first}
            with monkeypatch.context() as outage:
                outage.setattr(Accounts, "commit", commit_once)
                assert await admin.code("POST /provider", **request) == "login.unavailable"
            await company.check_mal_is_out()
            again = await admin.ok("POST /provider", **request)
            assert again["change"]["carried_over"] == ["ada", "zoe"]
            assert await company.log_in("1", "ada") == ("ada", "admin")


async def test_a_change_to_a_former_user_reaches_or_names_the_persons_new_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with serving(Standard) as provider:
        async with console_of(tmp_path, monkeypatch, capsys) as console:
            run, admin, company = console.run, console.admin, Company(console, provider)
            await company.begin()
            await admin.ok("POST /provider", **company.move("/second"))
            zoe, _ = await company.log_in("3", "renamed")
            ada, _ = await company.log_in("new subject", "ada")

            async def logged_in() -> set[str]:
                return {one["user"] for one in (await admin.ok("GET /logins"))["logins"]}

            assert await logged_in() == {zoe, ada}
            told = await run("user edit zoe --disable")
            assert f"The user {zoe} may be the same person, and is disabled." in told
            assert await logged_in() == {ada}
            assert f"{zoe} may be the same person" in await run("user edit zoe --enable")
            await run(f"user edit {zoe} --enable")
            assert await logged_in() == {ada}, "no login returns"

            shown = as_declared("user.read", await admin.ok("GET /users/ada"))
            assert shown["namesakes"] == [{"name": ada, "disabled": False}]
            assert "same person" not in await run(f"user show {ada}"), "the former has no access"
            for line in (
                *("user edit ada --role none", "project grant default ada"),
                *("project revoke default ada", "user edit ada --disable", "user remove ada"),
            ):
                assert f"{ada} may be the same person, and still has access" in await run(line)
            assert await logged_in() == {ada}, "a name alone ends nobody's access"


async def test_no_administrator_is_locked_out_unasked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    refused = "login.last_administrator"
    with serving(Standard) as provider:
        async with console_of(tmp_path, monkeypatch, capsys) as console:
            run, admin, company = console.run, console.admin, Company(console, provider)
            first = await company.begin()
            assert await admin.code("DELETE /provider") == refused
            assert "every administrator: ada\n" in await run("provider remove", fails=1)
            with monkeypatch.context() as terminal:
                terminal.setattr(last_administrator, "can_ask", lambda args: True)
                assert "[y/N]" in await run("provider remove", "n", fails=1)
                await admin.ok("GET /provider")
                assert "removed" in await run("provider remove", "y")

            async def as_ada() -> Visitor:
                await company.begin()
                provider.person, visitor = Person("1", "ada"), Visitor(console.node)
                begun = await visitor.ok("POST /login/device")
                await trio.to_thread.run_sync(provider.sign_in, begun["url"])
                proof = {name: begun[name] for name in ("device_code", "verifier")}
                result = await visitor.ok("POST /login/device/finish", **proof)
                return Visitor(console.node, result["token"])

            ada = await as_ada()
            await ada.ok("PATCH /provider", label="the same issuer")
            moved = company.move("/second")
            assert await ada.code("POST /provider", **moved) == refused
            assert await ada.code("PATCH /provider", **moved) == refused
            await ada.ok("POST /provider", **moved, dry_run=True)
            await ada.ok("POST /provider", **moved, force=True)
            ada = await as_ada()
            await ada.ok("POST /provider", **company.move("/second"), carry_over_from=first)
            ada = await as_ada()
            await ada.ok("POST /groups/map", group="platform", role="admin")
            await ada.ok("POST /provider", **company.move("/second"))
            assert (await company.log_in("1", "ada"))[1] == "admin"

            await admin.ok("POST /users", name="root", role="admin", password=PASSWORD)
            await admin.ok("PATCH /users/root", disabled=True)
            assert await admin.code("DELETE /provider") == refused
            await admin.ok("PATCH /users/root", disabled=False)
            await admin.ok("DELETE /provider")
