"""The web page in Chromium, through the shipped nginx configuration: over TLS, below a path."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from bench.browser import Browser
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import done, look, submit, visit
from tests.integration.two_nodes import Pair, sparse_image
from tests.nginx import PATH_PREFIX, SETTINGS, nginx

WATCH_SOCKETS = """
    window.received = [];
    window.WebSocket = class extends WebSocket {
        constructor(url) {
            super(url);
            this.addEventListener('open', () => window.socketUrl = this.url);
            this.addEventListener('message', (message) => received.push(message.data));
        }
    };
"""


@pytest.mark.slow
def test_the_page_logs_in_uploads_and_gets_events_and_outlasts_a_restart_through_nginx(
    stopped: Pair, browser: Browser, tmp_path: Path
) -> None:
    node = stopped[0]
    node.settings |= SETTINGS
    node.start()
    with nginx(tmp_path / "nginx", f"127.0.0.1:{node.ports['api']}") as proxy:
        browser.send_command("Security.setIgnoreCertificateErrors", ignore=True)
        browser.send_command("Page.addScriptToEvaluateOnNewDocument", source=WATCH_SOCKETS)
        token = (node.data / "secrets/admin.token").read_text().strip()
        browser.log_in(proxy.url, token)
        assert browser.evaluate("location.pathname") == f"{PATH_PREFIX}/"
        [cookie] = browser.send_command("Storage.getCookies")["cookies"]
        assert (cookie["path"], cookie["secure"]) == (f"{PATH_PREFIX}/api/v1", True)
        assert browser.wait("window.socketUrl").startswith(proxy.url.replace("https", "wss"))

        visit(browser, "Images")
        browser.click("Upload image")
        image = sparse_image(tmp_path / "small.img", 4 << 20, (4096, 4096))
        submit(browser, "Upload", {"File": image, "Kind": "Disk"})
        done(browser, "Upload image")
        browser.wait("received.some((event) => event.includes('small'))")

        browser.wait_for_text("small", "tbody")
        browser.press("/")
        browser.type("sma")
        node.kill()
        browser.wait_for_text("status 502", "[role=alert]")
        browser.wait_for_text("small", "tbody")
        look(browser, "outage")
        browser.evaluate("window.socketUrl = null")
        node.start()
        browser.wait_for_text("Log in again", "dialog[open]")
        look(browser, "login-again")
        submit(browser, "Log in", {"Token": token})
        browser.wait("!document.querySelector('[role=alert], dialog') && window.socketUrl")
        assert browser.evaluate("document.querySelector('[type=search]').value") == "sma"

    records = [json.loads(line) for line in node.run("audit", "export").splitlines()]
    by_page = [one for one in records if one.get("action") in ("session.open", "image.import")]
    assert {one["source"] for one in by_page} == {"127.0.0.1"}
