"""The built manual: its pages, how a node serves them, and the messages that lead to them."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
import yaml

from novacron.api.web import manual_pages
from novacron.cli.output.manual_pages import MENTION, page_name
from tests.api.calling import calling
from tests.api.nodes import Node
from tests.architecture.tree import ROOT, python_files
from tests.integration.accessibility import violations
from tests.integration.test_web_page import open_browser
from tests.real_node import running_node

CONFIGURATION = ROOT / "tools/manual/mkdocs.yml"


def build(configuration: Path, folder: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "mkdocs", "build", "-f", configuration, "-d", folder]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def manual(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("manual")
    done = build(CONFIGURATION, folder)
    assert done.returncode == 0, done.stderr
    return folder


def mentions() -> Iterator[re.Match[str]]:
    """Where the node's messages and the alert rules name a page."""
    yield from MENTION.finditer((ROOT / "configs/alerts.yaml").read_text())
    for path in python_files("novacron"):
        if re.search("runbook|docs/", source := (ROOT / path).read_text()):
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.Constant) and isinstance(node.value, str):
                    yield from MENTION.finditer(node.value)


def test_every_page_that_a_message_or_an_alert_names_is_built(manual: Path) -> None:
    named = {(page_name(one), (one["anchor"] or "")[1:]) for one in mentions()}
    assert {("runbook/full-disk.md", ""), ("runbook/alerts.md", "a-node-is-down")} <= named
    for page, anchor in named:
        html = (manual / page).with_suffix(".html").read_text()
        assert not anchor or f'id="{anchor}"' in html, (page, anchor)


def test_the_pages_load_only_files_of_the_manual(manual: Path) -> None:
    for page in manual.rglob("*.html"):
        loaded = re.findall(r'<(?:script|img|link)\b[^>]*(?:src|href)="([^"]*)"', page.read_text())
        assert loaded
        assert [one for one in loaded if not (page.parent / one).is_file()] == [], page
    assert not re.search(r"url\(|@import", (manual / "manual.css").read_text())


def test_steps_keep_their_commands_and_their_numbers(manual: Path) -> None:
    html = (manual / "runbook/backup-target.html").read_text()
    steps = html.partition('id="the-target-is-full"')[2].partition("</ol>")[0]
    assert [step.count("<pre") for step in steps.split("<li>")[1:]] == [2, 0, 0]


def test_a_broken_link_fails_the_build(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "README.md").write_text("# Top\n\n[a](docs/gone.md) [b](docs/one.md#gone)\n")
    (tmp_path / "docs/README.md").write_text("# Index\n\n## All\n\n- [One](one.md)\n")
    (tmp_path / "docs/one.md").write_text("# One\n")
    settings = {
        "INHERIT": str(CONFIGURATION),
        "docs_dir": "docs",
        "hooks": [str(CONFIGURATION.with_name("hooks.py"))],
        "theme": {"custom_dir": str(CONFIGURATION.with_name("theme"))},
    }
    (tmp_path / "mkdocs.yml").write_text(yaml.safe_dump(settings))
    done = build(tmp_path / "mkdocs.yml", tmp_path / "built")
    assert done.returncode != 0
    assert "'gone.md'" in done.stderr
    assert "'#gone'" in done.stderr


async def test_a_node_serves_every_file_and_nothing_beside_them(
    node: Node, manual: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manual_pages, "MANUAL", manual)
    (manual.parent / "outside.html").write_text("not a page")
    names = [str(path.relative_to(manual)) for path in manual.rglob("*.*")]
    assert [name for name in names if not manual_pages._FILE_NAME.fullmatch(name)] == []
    async with calling(node, path_prefix="/novacron") as client:
        page = await client.get("/novacron/manual", follow_redirects=True)
        assert page.url.path == "/novacron/manual/"
        assert page.text == (manual / "index.html").read_text()
        assert not re.search("unsafe|connect-src", page.headers["content-security-policy"])
        picture = await client.get("/manual/guide/web-page.png")
        assert picture.headers["content-type"] == "image/png"
        for name in ("%2e%2e/outside.html", "guide", "%00", "x" * 300 + ".html", "gone.html"):
            assert (await client.get(f"/manual/{name}")).status_code == 404


async def test_the_address_of_a_moved_page_leads_to_its_text(
    node: Node, manual: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manual_pages, "MANUAL", manual)
    assert "guide/secrets.html" in manual_pages.MOVED
    async with calling(node, path_prefix="/novacron") as client:
        for former, present in manual_pages.MOVED.items():
            name, _, anchor = present.partition("#")
            page = await client.get(f"/novacron/manual/{former}", follow_redirects=True)
            assert (page.status_code, page.url.path) == (200, f"/novacron/manual/{name}")
            assert not anchor or f'id="{anchor}"' in page.text, present


async def test_a_node_without_the_manual_says_how_to_get_it(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manual_pages, "MANUAL", tmp_path)
    async with calling(node) as client:
        missing = await client.get("/manual/")
        assert (missing.status_code, "`make manual`" in missing.text) == (404, True)
        (tmp_path / "index.html").write_text("built meanwhile")
        assert (await client.get("/manual/")).text == "built meanwhile"


def read_in_a_browser(folder: Path, url: str) -> None:
    with open_browser(folder) as browser:
        browser.open(url)
        browser.wait_for_text("Token")
        link = browser.evaluate("""import("./web/parts/widgets.js").then(({ failure }) =>
            failure({ what: "<b>full</b>", remedy: "see the runbook full-disk" })[2].querySelector("a").href)""")
        browser.open(link)
        browser.wait_for_text("A disk or pool is full", "h1")
        assert violations(browser) == []

        browser.evaluate("document.querySelector('[name=q]').focus()")
        browser.type("novacron: cannot use pool <i>mine</i> why: Ceph is not responding")
        browser.press("Enter")
        browser.wait_for_text("<i>mine</i>", "#summary")
        browser.click("A Ceph pool is full, damaged or unreachable › Ceph is down", "#results")
        browser.wait("document.querySelector(':target').innerText === 'Ceph is down'")


@pytest.mark.slow
async def test_a_message_leads_to_its_runbook_and_the_search_finds_a_message(
    manual: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manual_pages, "MANUAL", manual)
    async with running_node(tmp_path / "node") as node:
        url = f"http://{node.addresses['rest']}/"
        await trio.to_thread.run_sync(read_in_a_browser, tmp_path / "browser", url)
