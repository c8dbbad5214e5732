"""People look after their own accounts in Chromium, with no command line."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from bench.browser import Browser
from tests.api.logins.people import PASSWORD, totp
from tests.directories.slapd import Slapd
from tests.integration.qr_codes import scan_screen
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import log_in, look, submit, visit
from tests.integration.two_nodes import LocalNode, local_nodes
from tests.waiting import DEADLINE

OWN = "only bob knows this"
SECRET = "document.querySelector('dialog[open] [name=secret]').value"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    with local_nodes(tmp_path, "one") as [one]:
        one.settings["api.rate_limit"] = "10000"
        one.start()
        yield one


def post(node: LocalNode, path: str, **body: object) -> Any:
    token = (node.data / "secrets/admin.token").read_text().strip()
    url, bearer = f"http://127.0.0.1:{node.ports['api']}/api/v1{path}", f"Bearer {token}"
    sent = httpx.post(
        url, json=body, headers={"authorization": bearer}, trust_env=False, timeout=DEADLINE
    )
    assert sent.is_success, sent.text
    return sent.json()


def finish(browser: Browser, verb: str, fields: dict[str, Any] | None = None) -> None:
    """Submit a dialog after which no other one opens."""
    submit(browser, verb, fields)
    browser.wait("!document.querySelector('dialog')")


def take_recovery_codes(browser: Browser) -> list[str]:
    codes: list[str] = browser.wait(SECRET).split()
    browser.click("Close")
    assert len(codes) == 10
    return codes


def enter_password(browser: Browser, user: str, password: str) -> None:
    browser.click("Log out")
    browser.fill("User", user)
    browser.fill("Password", password)
    browser.press("Enter")


@pytest.mark.slow
def test_a_newcomer_gets_secrets_that_the_administrator_never_sees(
    node: LocalNode, browser: Browser
) -> None:
    log_in(browser, node)
    set_the_team_up(node, browser)
    replace_the_temporary_password(browser)
    codes = set_the_second_factor_up(node, browser)
    change_everything_and_stay_logged_in(node, browser, codes)
    show_a_user_of_the_provider(node, browser)
    ask_the_last_administrator(node, browser)


def set_the_team_up(node: LocalNode, browser: Browser) -> None:
    visit(browser, "Account")
    browser.wait_for_text("logged in with a token", "main")
    look(browser, "account-token")
    browser.click("Users", "main")
    browser.click("Add user")
    finish(browser, "Add", {"Name": "bob", "Password": PASSWORD, "Repeat": PASSWORD})
    browser.wait_for_text("Temporary password", "tbody")

    visit(browser, "Projects")
    browser.click("Create project")
    finish(browser, "Create", {"Name": "lab"})
    assert node.ask("projects/lab")["allows"] == []
    browser.click("Edit")
    finish(browser, "Save", {"Members may delete backups": True})
    post(node, "/users/bob/grants", project="lab", role="operator")
    browser.click("Grant role")
    finish(browser, "Grant")
    assert node.ask("users/bob")["grants"] == [{"project": "lab", "role": "operator"}]
    browser.click("Rename")
    look(browser, "dialog-rename-project")
    finish(browser, "Rename", {"New name": "shop"})
    browser.wait_for_text("Project shop", "h1")
    assert node.ask("projects/shop")["allows"] == ["delete-backups"]
    # The page hides most buttons from a viewer.
    post(node, "/users/bob/grants", project="shop", role="viewer")


def replace_the_temporary_password(browser: Browser) -> None:
    enter_password(browser, "bob", PASSWORD)
    browser.wait_for_text("This password is temporary")
    browser.type(OWN)
    browser.fill("Repeat", PASSWORD)
    browser.press("Enter")
    browser.wait_for_text("two new passwords differ", "[role=alert]")
    look(browser, "login-temporary")
    browser.fill("Repeat", OWN)
    browser.press("Enter")
    browser.wait_for_text("Your password alone opens your account", "main")
    look(browser, "account")
    browser.click("Overview", "nav")
    browser.wait_for_text("Members Viewers bob", "main")
    look(browser, "project-members")
    visit(browser, "Account")


def shown_key(browser: Browser) -> str:
    return str(browser.wait("document.querySelector('dialog[open] code').innerText")).replace(
        " ", ""
    )


def set_the_second_factor_up(node: LocalNode, browser: Browser) -> list[str]:
    browser.click("Set up second factor")
    key = shown_key(browser)
    for width, scheme in (375, "dark"), (1280, "light"):
        browser.resize(width, 800, scheme)
        uri = f"otpauth://totp/NovaCron:bob%20on%20127.0.0.1?secret={key}&issuer=NovaCron"
        assert scan_screen(browser) == uri
    look(browser, "dialog-second-factor")
    for code, says in (" ", "enter the six digits"), ("12345", "current code of the new key"):
        submit(browser, "Turn on", {"Code for the new key": code, "Current password": OWN})
        browser.wait_for_text(says, "dialog [role=alert]")
    assert not node.ask("users/bob")["has_totp"]
    browser.fill("Code for the new key", totp(key))
    browser.press("Enter")
    browser.wait(SECRET)
    look(browser, "dialog-recovery-codes")
    codes = take_recovery_codes(browser)
    browser.wait_for_text("10 left", "main")
    return codes


def change_everything_and_stay_logged_in(
    node: LocalNode, browser: Browser, codes: list[str]
) -> None:
    browser.evaluate("window.neverReloaded = true")
    for code in codes[:2]:
        post(node, "/login/password", user="bob", password=OWN, code=code)
    browser.wait("document.querySelectorAll('tbody tr').length === 3")
    look(browser, "account-logins")
    browser.click("End")
    finish(browser, "End")
    browser.wait("document.querySelectorAll('tbody tr').length === 2")
    browser.click("End other logins")
    finish(browser, "End")
    assert [one["client"] for one in node.ask("logins")["logins"]] == ["browser"]

    new = f" new {OWN} "
    browser.click("Change password")
    fields = {"Current password": PASSWORD, "New password": new, "Repeat": new, "Code": codes[2]}
    submit(browser, "Change", fields)
    browser.wait_for_text("Current password: wrong password", "dialog [role=alert]")
    look(browser, "dialog-change-password")
    finish(browser, "Change", {"Current password": OWN})
    browser.wait_for_text("Your password is changed", "[role=status]")

    browser.click("Replace second factor")
    fields = {"Code for the new key": totp(shown_key(browser)), "Current password": new}
    submit(browser, "Replace", fields | {"Code for the former key": codes[3]})
    codes = take_recovery_codes(browser)
    browser.click("New recovery codes")
    submit(browser, "Create", {"Current password": new, "Code": codes[0]})
    codes = take_recovery_codes(browser)
    browser.click("Remove second factor")
    submit(browser, "Remove", {"Current password": new, "Code": codes[0]})
    take_recovery_codes(browser)
    browser.wait_for_text("Your password alone opens your account", "main")
    assert browser.evaluate("window.neverReloaded")


def show_a_user_of_the_provider(node: LocalNode, browser: Browser) -> None:
    user = node.ask("users/bob") | {"source": "provider", "issuer": "https://id.example.org"}
    browser.mock_response("/account", {"user": user, "recovery_codes_left": None})
    browser.wait_for_text("Provider https://id.example.org", "main")
    assert "Change password" not in browser.text("main")
    look(browser, "account-provider")


@pytest.mark.slow
def test_a_person_of_the_directory_logs_in_and_is_listed(
    node: LocalNode, browser: Browser, tmp_path: Path
) -> None:
    with Slapd.running(tmp_path / "slapd") as directory:
        directory.add_group("Admins")
        for name in "ada", "bob":
            directory.add_user(name, PASSWORD, groups=["Admins"])
        node.run(
            *("directory", "set", directory.starttls_url, "--bind-user", directory.bind_user),
            *("--password-file", str(directory.password_file), "--recheck", "5s"),
            *("--directory-ca", str(directory.ca_file)),
        )
        node.run("group", "map", "Admins", "--role", "admin")
        post(node, "/login/password", user="bob", password=PASSWORD)
        browser.open(f"http://127.0.0.1:{node.ports['api']}/")
        browser.wait_for_text("Your name in corp.test", "form")
        browser.fill("User", "CORP\\Ada")
        browser.fill("Password", PASSWORD)
        browser.press("Enter")
        browser.wait_for_text("Logged in as ada", "nav")
        visit(browser, "Account")
        browser.wait_for_text("your password in the directory", "main")
        assert "Change password" not in browser.text("main")
        directory.disable("bob")
        visit(browser, "Users")
        browser.wait_for_text("In the directory: disabled", "tbody")
        look(browser, "users-directory")
        browser.click("Reset")
        finish(browser, "Reset", {"Second factor": "None"})
        directory.stop()
        findings = {one["check"]: one for one in post(node, "/node/doctor")["findings"]}
        assert findings["directory"]["code"] == "directory.unusable"


def ask_the_last_administrator(node: LocalNode, browser: Browser) -> None:
    post(node, "/users", name="ada", password=PASSWORD, role="admin")
    enter_password(browser, "ada", PASSWORD)
    visit(browser, "Users")
    twin = {"name": "ada-5f0c21ab", "disabled": False}
    browser.evaluate("void (window.realFetch = fetch)")
    browser.mock_response("/users/ada", node.ask("users/ada") | {"namesakes": [twin]})
    browser.click("Edit")
    submit(browser, "Save")
    browser.wait_for_text("ada-5f0c21ab may be the same person, and still has access")
    browser.click("Close")
    browser.evaluate("void (fetch = realFetch)")
    for opener, verb, fields in (
        ("Remove", "Remove", {}),
        ("Edit", "Save", {"Disabled": True}),
        ("Edit", "Save", {"Role": "viewer"}),
    ):
        browser.wait("!document.querySelector('dialog')")
        browser.click(opener)
        submit(browser, verb, fields)
        browser.wait_for_text("You are the last user with the role admin", "dialog[open]")
        assert node.ask("users/ada")["cluster_role"] == "admin"
        if "Role" not in fields:
            browser.click("Cancel")
    look(browser, "dialog-last-administrator")
    browser.click("Save anyway")
    browser.wait_for_text("Logged in as ada viewer", "nav")
