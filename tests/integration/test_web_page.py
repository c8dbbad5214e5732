"""The web page in Chromium, before real nodes. ``SCREENSHOTS=FOLDER`` keeps a picture of each view."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench.api_page import show_many
from bench.browser import Browser, chromium
from bench.harness import BenchError
from bench.processes import free_port
from guest.build import APPEND, READY, build
from novacron.api.operations.answers import PredictedLink
from novacron.data_directory import DataDirectory
from tests.integration.node_process import wait_until
from tests.integration.two_nodes import LocalNode, Pair, sparse_image
from tests.prerequisites import unavailable
from tests.vm.launching import nothing_left

MARKUP = """=1+1 <img src=x> "it's" &amp;"""
NODE_CELLS = """[...document.querySelectorAll('td')].map((cell) => cell.innerText)
    .filter((text) => /^node-.$/.test(text))"""


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Browser]:
    with ExitStack() as stack:
        try:
            opened = stack.enter_context(chromium(tmp_path / "browser"))
        except BenchError as error:
            if "sandbox" in str(error):
                unavailable(
                    "Chromium's sandbox needs user namespaces, or the package chromium-sandbox"
                )
            raise
        yield opened
        assert not opened.faults


@pytest.fixture
def hosts(stopped: Pair) -> Iterator[Pair]:
    with ExitStack() as stack:
        for node, name in zip(stopped, ("node-a", "node-b"), strict=True):
            node.settings["system.name"] = name
            stack.enter_context(nothing_left(DataDirectory(node.data)))
        yield stopped


def log_in(browser: Browser, node: LocalNode) -> str:
    token = (node.data / "secrets/admin.token").read_text().strip()
    browser.log_in(f"http://127.0.0.1:{node.ports['api']}/", f" {token} ")
    return token


def look(browser: Browser, name: str) -> None:
    """The view fits a phone as well as a desk."""
    for width, height, scheme in ((375, 800, "dark"), (1280, 800, "light")):
        browser.resize(width, height, scheme)
        browser.wait(f"innerWidth === {width} && document.documentElement.scrollWidth <= {width}")
        if folder := os.environ.get("SCREENSHOTS"):
            Path(folder, f"{name}-{scheme}.png").write_bytes(browser.screenshot())


def visit(browser: Browser, section: str) -> None:
    browser.click(section, "nav")
    browser.see(section, "h1")


def submit(browser: Browser, verb: str, fields: dict[str, str | Path | bool] | None = None) -> None:
    browser.see(verb, "dialog[open]")
    for label, value in (fields or {}).items():
        browser.fill(label, value)
    browser.click(verb)


def done(browser: Browser, title: str) -> None:
    browser.see(f"{title} done", "#notices")
    browser.run("document.querySelector('#notices [aria-label=Close]')?.click()")


def show_only(browser: Browser, node: LocalNode) -> None:
    browser.run(f"""{{
        const filter = document.querySelector('select[aria-label=Node]');
        [...filter].find((one) => one.text === {node.settings["system.name"]!r}).selected = true;
        filter.dispatchEvent(new Event('change'));
    }}""")


def type_in_console(browser: Browser, line: str, answer: str) -> None:
    browser.see("connected", "serial-console")
    browser.type(line)
    browser.press("Enter")
    browser.see(answer, ".xterm-rows")


@pytest.mark.slow
def test_the_whole_life_of_a_machine_needs_no_terminal(
    hosts: Pair, browser: Browser, tmp_path: Path
) -> None:
    one, two = hosts
    rule = {
        "alert": "AlwaysOn",
        "expr": "up > 0",
        "labels": {"severity": "warning"},
        "annotations": {"summary": MARKUP},
    }
    rules = tmp_path / "rules.yaml"
    rules.write_text(json.dumps({"groups": [{"name": "ours", "rules": [rule]}]}))
    two.settings["monitoring.alerts.rule_files"] = json.dumps([str(rules)])
    one.start()
    two.start(one)
    log_in(browser, one)
    browser.see("node-b up")

    visit(browser, "Images")
    kernel, initrd = build(print)
    disk = sparse_image(tmp_path / "small.img", 4 << 20, (4096, 4096))
    for file, kind in ((kernel, "Kernel"), (initrd, "Kernel"), (disk, "Disk")):
        browser.click("Upload image")
        submit(browser, "Upload", {"File": file, "Kind": kind})
        done(browser, "Upload image")
    browser.see("small disk")
    look(browser, "images")

    browser.click("Create machine")
    submit(browser, "Create", {"Name": MARKUP, "Memory": "plenty"})
    browser.see("Memory: write a number and a unit")
    submit(browser, "Create", {"Memory": " 192 mb"})
    browser.see("Name: ", "dialog [role=alert]")
    look(browser, "create")
    browser.click("More options")
    boot = {"Kernel": "kernel", "Initial file": "initrd", "Kernel command": APPEND}
    submit(browser, "Create", {"Name": "web", "Node": "node-a", **boot})
    done(browser, "Create machine")
    browser.see("web running node-a 1 192 MiB small")

    browser.click("web")
    browser.click("Console")
    browser.see(READY)
    type_in_console(browser, r"kept=$((6*7)); printf '\e[38;2;9;200;9mis %s\e[m\n' $kept", "is 42")
    look(browser, "console")
    browser.press("]", control=True)
    assert browser.run("document.activeElement.innerText") == "Full screen"

    browser.run("window.socketBefore = document.querySelector('serial-console').socket")
    browser.click("Move")
    browser.see("Stands still for")
    look(browser, "move")
    submit(browser, "Move", {"To node": "node-b"})
    browser.see("Move web working", "#notices")
    done(browser, "Move web")
    browser.see("web running on node-b")
    assert [vm["name"] for vm in two.ask("vms")["vms"]] == ["web"]

    browser.wait("""{
        const {socket} = document.querySelector('serial-console');
        socket !== socketBefore && socket.readyState === WebSocket.OPEN
    }""")
    browser.run("document.querySelector('serial-console textarea').focus()")
    type_in_console(browser, "echo still $kept", "still 42")

    browser.click("Screen")
    browser.wait("""{
        const canvas = document.querySelector('guest-screen canvas');
        canvas.getContext('2d').getImageData(0, 0, 300, 100).data.some((v, n) => n % 4 < 3 && v)
    }""")
    look(browser, "screen")

    browser.click("Stop")
    submit(browser, "Stop", {"At once": True})
    done(browser, "Stop web")
    browser.see("The machine does not run")
    browser.click("Snapshots")
    browser.click("Take snapshot")
    submit(browser, "Take snapshot", {"Name": "before"})
    done(browser, "Snapshot of web")
    browser.click("Restore")
    submit(browser, "Restore")
    done(browser, "Restore before")
    look(browser, "snapshots")
    browser.click("Disks")
    browser.click("Add disk")
    submit(browser, "Add", {"Size": "1,5g"})
    done(browser, "Add disk")
    browser.see("data disk local 1.5 GiB")
    browser.click("Edit")
    port = free_port()
    submit(browser, "Save", {"Name": "shop", "Published": f"{port}:80"})
    browser.click("Summary")
    browser.see(f"127.0.0.1:{port}:80/tcp")
    look(browser, "machine")

    visit(browser, "Tasks")
    browser.see("vm.migrate web done It stood still for")
    look(browser, "tasks")
    visit(browser, "Overview")
    browser.see("In use", ".grid")
    look(browser, "overview")

    visit(browser, "Machines")
    browser.click("Select all")
    browser.see("1 selected")
    browser.click("Start")
    done(browser, "Start shop")
    browser.click("shop")
    browser.see("shop running", "h1")
    browser.click("Delete")
    submit(browser, "Delete")
    done(browser, "Delete shop")
    browser.see("No machines yet")
    assert not two.ask("vms")["vms"]

    for section, text in (("Events", "node-b vm shop"), ("Audit log", "node-b vm.delete success")):
        visit(browser, section)
        browser.see(text, "tbody")
        look(browser, f"cluster-{section.split()[0].lower()}")
        show_only(browser, one)
        browser.wait(f"{NODE_CELLS}.length > 0 && {NODE_CELLS}.every((name) => name === 'node-a')")
    visit(browser, "Alerts")
    browser.see("AlwaysOn node-b firing warning", "tbody")
    browser.see(MARKUP, "tbody")
    look(browser, "alerts")
    show_only(browser, one)
    browser.wait(f"!{NODE_CELLS}.includes('node-b')")
    two.kill()
    for section in ("Tasks", "Events", "Alerts", "Audit log"):
        visit(browser, section)
        browser.see("of node-b are missing", ".banner")
    look(browser, "missing-node")


def busy_link() -> PredictedLink:
    band = {"low_bps": 7 << 20, "high_bps": 12 << 20}
    history = [{"at": at, "rate_bps": (9 + at % 3) << 20, **band} for at in range(31)]
    link = {"peer": "b", "name": "node-b", "state": "full", "rate_bps": 9 << 20, "measured_at": 30}
    prediction = {"band": band | {"median_bps": 10 << 20}, "expert": "mean", "why": ""}
    return PredictedLink(**link, **prediction, history=history, flows=[])


def test_an_operator_looks_around_a_degraded_node(
    hosts: Pair, browser: Browser, tmp_path: Path
) -> None:
    node = hosts[0]
    away = f"127.0.0.1:{free_port()}"
    node.settings |= {"cache.engine": "redis", "cache.redis.address": away}
    node.start()
    token = log_in(browser, node)
    kept = "[location.search, location.hash, document.cookie, localStorage.length, sessionStorage.length]"
    assert not any(browser.run(kept))
    [cookie] = browser.ask("Storage.getCookies")["cookies"]
    assert (cookie["httpOnly"], cookie["sameSite"]) == (True, "Strict")
    assert token not in cookie["value"]

    browser.click("cache")
    browser.see(away, "tbody tr")
    look(browser, "components")
    visit(browser, "Boot")
    browser.see("security", ".waterfall")
    look(browser, "boot")

    visit(browser, "Links")
    browser.see("No links yet")
    browser.pretend("/links", {"links": [busy_link().model_dump()]})
    browser.see("Measured 9 MiB/s Predicted 7 MiB/s to 12 MiB/s")
    assert browser.run("document.querySelector('path.band').getBBox().width") == 100
    look(browser, "links")

    # By keys alone: from the top of the view to its first button, and through the dialog.
    visit(browser, "Overview")
    browser.click("node-a")
    browser.see("Capacity")
    browser.press("Tab")
    browser.press("Enter")
    browser.type(MARKUP)
    browser.press("Enter")
    browser.see(MARKUP, ".banner")
    assert node.ask("node/capacity")["reason"] == MARKUP
    look(browser, "node")
    # The feed tells the page what others do.
    browser.run("addEventListener('refresh', () => window.told = true)")
    wait_until(lambda: node.run("node", "uncordon") and browser.run("window.told"), every=0.3)
    browser.see("node-a up")

    visit(browser, "Images")
    browser.click("Upload image")
    file = sparse_image(tmp_path / MARKUP, 1 << 20, (4096, 4096))
    submit(browser, "Upload", {"File": file, "Name": "odd", "Kind": "Disk"})
    browser.see(MARKUP, "tbody")
    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    browser.click("Export CSV")
    exported = tmp_path / "images.csv"
    wait_until(lambda: exported.exists() and exported.stat().st_size)
    assert ',"\'=1+1 <img src=x> ""it\'s"" &amp;",' in exported.read_text()

    # Refused long before the browser has sent it all.
    browser.click("Upload image")
    large = sparse_image(tmp_path / "large.img", 1 << 30)
    submit(browser, "Upload", {"File": large, "Name": MARKUP})
    browser.see("Name: ", "dialog [role=alert]")
    browser.press("Escape")

    visit(browser, "Audit log")
    look(browser, "audit")
    browser.press("/")
    browser.type("/node/Cordon success")
    browser.wait("document.querySelectorAll('tbody tr').length === 1")
    browser.see("/nodes/node-a/node/cordon", "tbody")

    show_many(browser, 1000)
    look(browser, "machines")
    browser.click("Next")
    browser.see("51–100 of 1000")
    browser.click("Name")
    browser.see("web-999", "tbody tr")
    browser.press("/")
    browser.type("WEB-77 stopped")
    browser.wait("document.querySelectorAll('tbody tr').length === 3")

    # As on a node that was built without npm.
    browser.ask("Network.enable")
    browser.ask("Network.setBlockedURLs", urls=["*/vendor/*"])
    browser.run("""import('/web/parts/consoles.js').then(() =>
        document.querySelector('#notices').append(document.createElement('serial-console')))""")
    browser.see("Install npm")

    browser.click("Log out")
    browser.fill("Token", "wrong")
    browser.press("Enter")
    browser.see("the token is unknown")
    look(browser, "login")
    browser.fill("Token", node.json("token", "create", "looks", "--role", "viewer")["token"])
    browser.press("Enter")
    browser.see("No machines yet")
    assert not {"Create machine", "Audit log"} & set(browser.text().splitlines())
    node.kill()
    browser.see("The node does not answer")
