"""The web page in Chromium, before real nodes. ``SCREENSHOTS=FOLDER`` keeps a picture of each view."""

from __future__ import annotations

import json
import os
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from bench.api.page import show_fake_vms
from bench.browser import Browser, launch_chromium
from bench.harness import BenchError
from bench.processes import free_port
from guest.build import APPEND, READY, build
from novacron.api.operations.response_models import PredictedLink
from novacron.data_directory import DataDirectory
from tests.integration.accessibility import COLOUR_RULES, missed_by_tab, violations
from tests.integration.layout import cut_off
from tests.integration.two_nodes import LocalNode, Pair, sparse_image
from tests.prerequisites import unavailable
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

MARKUP = """=1+1 <img src=x> "it's" &amp;"""
NODE_CELLS = """[...document.querySelectorAll('td')].map((cell) => cell.innerText)
    .filter((text) => /^node-.$/.test(text))"""


@contextmanager
def open_browser(folder: Path) -> Iterator[Browser]:
    with ExitStack() as stack:
        try:
            opened = stack.enter_context(launch_chromium(folder))
        except BenchError as error:
            if "sandbox" in str(error):
                unavailable(
                    "Chromium's sandbox needs user namespaces, or the package chromium-sandbox"
                )
            raise
        yield opened
        assert not opened.faults


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Browser]:
    with open_browser(tmp_path / "browser") as opened:
        yield opened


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


def log_in_as_member(browser: Browser, node: LocalNode, project: str) -> None:
    """Change from the administrator to a token that operates *project*."""
    token = node.run("token", "create", "member", "--role", "operator", "--project", project)
    browser.click("Log out")
    browser.fill("Token", token.strip())
    browser.press("Enter")
    browser.wait_for_text(f"Logged in as operator in {project}", "nav")


def look(browser: Browser, name: str) -> None:
    """The view or dialog fits a phone as well as a desk, and axe-core finds nothing, dark or light.

    Tab reaches all of a dialog.
    """
    for width, height, scheme in ((375, 800, "dark"), (1280, 800, "light")):
        assert cut_off(browser, width, height, scheme) == [], (name, width)
        if folder := os.environ.get("SCREENSHOTS"):
            Path(folder, f"{name}-{scheme}.png").write_bytes(browser.screenshot())
        assert violations(browser, COLOUR_RULES if scheme == "dark" else None) == [], (name, scheme)
    if browser.evaluate("document.querySelector('dialog[open]') !== null"):
        assert missed_by_tab(browser) == [], name


def look_at_dialog(browser: Browser, button: str) -> None:
    """Open it with *button*, and leave it open."""
    browser.click(button)
    title = browser.wait("document.querySelector('dialog[open]').ariaLabel")
    look(browser, f"dialog-{title.lower().replace(' ', '-')}")


def look_at_dialogs(browser: Browser, *buttons: str) -> None:
    for button in buttons:
        look_at_dialog(browser, button)
        browser.click("Cancel")


def visit(browser: Browser, section: str) -> None:
    browser.click(section, "nav")
    browser.wait_for_text(section, "h1")


def submit(browser: Browser, verb: str, fields: dict[str, str | Path | bool] | None = None) -> None:
    browser.wait_for_text(verb, "dialog[open]")
    for label, value in (fields or {}).items():
        browser.fill(label, value)
    browser.click(verb)


def done(browser: Browser, title: str) -> None:
    browser.wait_for_text(f"{title} done", "#notices")
    browser.evaluate("document.querySelector('#notices [aria-label=Close]')?.click()")


def choose_node(browser: Browser, node: LocalNode) -> None:
    browser.evaluate(f"""{{
        const filter = document.querySelector('select[aria-label=Node]');
        [...filter].find((one) => one.text === {node.settings["system.name"]!r}).selected = true;
        filter.dispatchEvent(new Event('change'));
    }}""")


def type_in_console(browser: Browser, line: str, answer: str) -> None:
    browser.wait_for_text("connected", "serial-console")
    browser.type(line)
    browser.press("Enter")
    browser.wait_for_text(answer, ".xterm-rows")
    browser.wait("document.querySelector('.frame').getBoundingClientRect().bottom + scrollY < 800")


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
    one.settings["dwcp.ass.founder"] = "true"
    one.start()
    two.start(one)
    # The node that serves the page is not the first by name.
    log_in(browser, two)
    # In the table of nodes, then in that of their data directories and pools.
    browser.wait(f"{NODE_CELLS}.join() === 'node-a,node-b,node-a,node-a,node-b,node-b'")
    log_in(browser, one)
    browser.wait_for_text("node-b up")
    capacity = one.ask("node/capacity")
    browser.wait_for_text(f"0 of {capacity['cpus_limit']} allowed", "tbody")

    visit(browser, "Images")
    kernel, initrd = build(print)
    disk = sparse_image(tmp_path / "small.img", 4 << 20, (4096, 4096))
    for file, kind in ((kernel, "Kernel"), (initrd, "Kernel"), (disk, "Disk")):
        browser.click("Upload image")
        submit(browser, "Upload", {"File": file, "Kind": kind})
        done(browser, "Upload image")
    browser.wait_for_text("small small.img disk")
    look_at_dialogs(browser, "Upload image", "Import from URL", "Import from catalog", "Delete")

    browser.click("Create VM")
    submit(browser, "Create", {"Name": MARKUP, "Memory": "plenty"})
    browser.wait_for_text("Memory: enter a number and a unit")
    submit(browser, "Create", {"Memory": " 192 mb"})
    browser.wait_for_text("Name: ", "dialog [role=alert]")
    browser.click("More options")
    look(browser, "create")
    boot = {"Kernel": "kernel", "Initrd": "initrd", "Kernel command": APPEND}
    submit(browser, "Create", {"Name": "web", "Node": "node-a", "Display": "VNC", **boot})
    done(browser, "Create VM")
    browser.wait_for_text("web running node-a")
    browser.wait_for_text("192 MiB", "tbody")
    visit(browser, "Images")
    browser.wait_for_text("web", "tbody")
    look(browser, "images")

    visit(browser, "VMs")
    browser.click("web")
    browser.click("Console")
    browser.wait_for_text(READY)
    type_in_console(browser, r"kept=$((6*7)); printf '\e[38;2;9;200;9mis %s\e[m\n' $kept", "is 42")
    look(browser, "console")
    browser.press("]", control=True)
    assert browser.evaluate("document.activeElement.innerText") == "Full screen"

    browser.evaluate("window.socketBefore = document.querySelector('serial-console').socket")
    browser.click("Migrate")
    browser.wait_for_text("Estimated downtime")
    look(browser, "move")
    submit(browser, "Migrate", {"Destination node": "node-b"})
    browser.wait_for_text("Migrate web working", "#notices")
    done(browser, "Migrate web")
    browser.wait_for_text("web running on node-b")
    assert [vm["name"] for vm in two.ask("vms")["vms"]] == ["web"]

    browser.wait("""{
        const {socket} = document.querySelector('serial-console');
        socket !== socketBefore && socket.readyState === WebSocket.OPEN
    }""")
    browser.evaluate("document.querySelector('serial-console textarea').focus()")
    type_in_console(browser, "echo still $kept", "still 42")

    browser.click("Screen")
    browser.wait("""{
        const canvas = document.querySelector('guest-screen canvas');
        canvas.clientHeight > 400 &&
            canvas.getContext('2d').getImageData(0, 0, 300, 100).data.some((v, n) => n % 4 < 3 && v)
    }""")
    look(browser, "screen")

    look_at_dialog(browser, "Stop")
    submit(browser, "Stop", {"Force": True})
    done(browser, "Stop web")
    browser.wait_for_text("The VM is not running")
    browser.click("Snapshots")
    look_at_dialog(browser, "Take snapshot")
    submit(browser, "Take snapshot", {"Name": "before"})
    done(browser, "Snapshot of web")
    look_at_dialog(browser, "Restore")
    submit(browser, "Restore")
    done(browser, "Restore before")
    browser.click("Restore")
    browser.wait_for_text("move to the trash", "dialog[open]")
    browser.evaluate("document.querySelector('dialog[open] [name=discard]').click()")
    browser.wait_for_text("This cannot be undone", "dialog[open]")
    submit(browser, "Restore")
    done(browser, "Restore before")
    assert any(one.ask("audit?search=vm.revert")["records"] for one in hosts)
    look(browser, "snapshots")
    browser.click("Disks", ".tabs")
    look_at_dialog(browser, "Add disk")
    submit(browser, "Add", {"Size": "1,5g"})
    done(browser, "Add disk")
    browser.wait_for_text("data disk virtio local 1.5 GiB")
    look(browser, "disks")
    look_at_dialogs(browser, "Grow")
    look_at_dialog(browser, "Edit")
    port = free_port()
    submit(browser, "Save", {"Name": "shop", "Published": f"{port}:80"})
    browser.click("Summary")
    browser.wait_for_text(f"127.0.0.1:{port}:80/tcp")

    browser.send_command(
        "Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path)
    )
    look_at_dialog(browser, "Export")
    submit(browser, "Download")
    done(browser, "Export shop")
    wait_until((tmp_path / "shop.tar").exists)
    with tarfile.open(tmp_path / "shop.tar") as archive:
        assert len(archive.getnames()) > 2

    look_at_dialog(browser, "Clone")
    submit(browser, "Clone", {"Name": "spare"})
    done(browser, "Clone shop")
    visit(browser, "VMs")
    browser.click("spare")
    look_at_dialog(browser, "Fail-over")
    submit(browser, "Save", {"On node loss": "Restart", "Replication": "often"})
    browser.wait_for_text("Replication interval: enter a whole number")
    submit(browser, "Save", {"Replication": " 60 Min"})
    browser.wait_for_text("Replication Every 1h Replica On node-a, as of")
    spare = two.ask("vms/spare")
    assert (spare["on_node_loss"], spare["replicate_seconds"]) == ("restart", 3600)
    look(browser, "machine")

    visit(browser, "Quorum")
    browser.wait_for_text("has quorum", "h1")
    browser.wait_for_text("node-a quorum lost")
    browser.wait_for_text("node-b quorum retained 0 of 1 VM would restart spare · Waits: ")
    look(browser, "quorum")
    browser.click("spare")
    browser.click("Fail-over")
    submit(browser, "Save", {"On node loss": "Wait"})
    browser.wait_for_text("spare loses fail-over", "dialog")
    browser.click("Save anyway")
    browser.wait_for_text("If node-b fails Waits for the node Replication Every 1h")
    visit(browser, "Pools")
    browser.wait_for_text("Replicas on node-a")
    browser.wait_for_text("spare node-b")
    look(browser, "pools")
    look_at_dialogs(browser, "Clone", "Delete")
    browser.click("Check")
    browser.wait_for_text("No problems found in pool local")
    look(browser, "pool-check")
    visit(browser, "Pools")
    choose_node(browser, two)
    browser.wait_for_text(str(two.data), "tbody")
    for section in ("Components", "Boot", "Links"):
        visit(browser, section)
        browser.wait_for_text(f"{section} on node-b", "h1")
        assert not browser.evaluate("document.querySelector('main [role=alert]')?.innerText")
    choose_node(browser, one)

    visit(browser, "Tasks")
    browser.wait_for_text("Migrating web done Downtime: ")
    look(browser, "tasks")
    visit(browser, "Overview")
    browser.wait_for_text(f"% of {capacity['cpus']} CPU", ".grid")
    browser.wait_for_text(" firing: ", "p.banner")
    look(browser, "overview")

    visit(browser, "VMs")
    browser.click("Select all")
    browser.wait_for_text("2 selected")
    browser.click("Select spare")
    browser.wait_for_text("1 selected")
    browser.click("Start")
    browser.wait_for_text("1 VM on node-", "dialog[open]")
    submit(browser, "Start")
    done(browser, "Start shop")
    browser.click("shop")
    browser.wait_for_text("shop running", "h1")
    look_at_dialog(browser, "Delete")
    submit(browser, "Delete")
    done(browser, "Delete shop")
    browser.wait_for_text("spare stopped")
    assert [vm["name"] for vm in two.ask("vms")["vms"]] == ["spare"]

    for section, text in (
        ("Events", "node-b Deleting shop succeeded."),
        ("Audit log", "node-b vm.delete success"),
    ):
        visit(browser, section)
        browser.wait_for_text(text, "tbody")
        look(browser, f"cluster-{section.split()[0].lower()}")
        choose_node(browser, one)
        browser.wait(f"{NODE_CELLS}.length > 0 && {NODE_CELLS}.every((name) => name === 'node-a')")
    browser.press("/")
    browser.type("migrate/plan success")
    browser.wait("""[...document.querySelectorAll('tbody tr')]
        .every((row) => /vm.migrate.plan\\s+Dry run\\s+success/.test(row.innerText))""")
    browser.wait_for_text("first administrator", "tbody")
    visit(browser, "Alerts")
    browser.wait_for_text("AlwaysOn node-b firing warning", "tbody")
    browser.wait_for_text(MARKUP, "tbody")
    look(browser, "alerts")
    choose_node(browser, one)
    browser.wait(f"!{NODE_CELLS}.includes('node-b')")
    two.kill()
    for section in ("Tasks", "Events", "Alerts", "Audit log"):
        visit(browser, section)
        browser.wait_for_text(" from node-b. ", ".banner")
    look(browser, "missing-node")
    visit(browser, "Quorum")
    browser.wait_for_text("spare node-b node-b")
    browser.wait_for_text("fail-over is not enabled")
    look(browser, "quorum-node-lost")
    browser.click("spare")
    browser.wait_for_text("fail-over is not enabled", ".banner")
    look(browser, "stranded")
    look_at_dialog(browser, "Recover")
    browser.evaluate("document.querySelector('dialog [name=node_is_off]').click()")
    browser.wait_for_text("spare loses what it wrote after its replica's last round", "dialog")
    submit(browser, "Recover")
    browser.wait_for_text("spare stopped on node-a", "h1")
    visit(browser, "Overview")
    browser.click("node-b")
    look_at_dialogs(browser, "Remove")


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
    assert not any(browser.evaluate(kept))
    [cookie] = browser.send_command("Storage.getCookies")["cookies"]
    assert (cookie["httpOnly"], cookie["sameSite"]) == (True, "Strict")
    assert token not in cookie["value"]

    browser.click("cache")
    browser.wait_for_text(away, "tbody tr")
    look(browser, "components")
    visit(browser, "Boot")
    browser.wait_for_text("security", ".waterfall")
    browser.wait_for_text("site_migration", "table")
    look(browser, "boot")

    visit(browser, "Links")
    browser.wait_for_text("No links yet")
    browser.mock_response("/links", {"links": [busy_link().model_dump()]})
    browser.wait_for_text("Measured 9 MiB/s Predicted 7 MiB/s to 12 MiB/s")
    assert browser.evaluate("document.querySelector('path.band').getBBox().width") == 100
    look(browser, "links")

    # By keys alone: from the top of the view to its first button, and through the dialog.
    visit(browser, "Overview")
    browser.click("node-a")
    browser.wait_for_text("Capacity")
    browser.press("Tab")
    browser.press("Enter")
    browser.type(MARKUP)
    browser.press("Enter")
    browser.wait_for_text(MARKUP, ".banner")
    assert node.ask("node/capacity")["reason"] == MARKUP
    look(browser, "node")
    # The feed tells the page what others do.
    browser.evaluate("addEventListener('nodeevent', () => window.told = true)")
    wait_until(lambda: node.run("node", "uncordon") and browser.evaluate("window.told"), every=0.3)
    browser.wait_for_text("node-a up")
    look_at_dialogs(browser, "Drain")

    visit(browser, "Images")
    browser.click("Upload image")
    file = sparse_image(tmp_path / MARKUP, 1 << 20, (4096, 4096))
    submit(browser, "Upload", {"File": file, "Name": "odd", "Kind": "Disk"})
    browser.wait_for_text(MARKUP, "tbody")
    browser.send_command(
        "Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path)
    )
    browser.click("Export CSV")
    exported = tmp_path / "images.csv"
    wait_until(lambda: exported.exists() and exported.stat().st_size)
    assert ',"\'=1+1 <img src=x> ""it\'s"" &amp;",' in exported.read_text()

    # Refused long before the browser has sent it all. It would leave out a mebibyte of zeros.
    browser.click("Upload image")
    large = sparse_image(tmp_path / "large.img", 128 << 20, *((n << 20, 16) for n in range(128)))
    submit(browser, "Upload", {"File": large, "Name": MARKUP})
    browser.wait_for_text("Name: ", "dialog [role=alert]")
    browser.press("Escape")

    visit(browser, "Audit log")
    look(browser, "audit")
    browser.press("/")
    browser.type("/node/Cordon success")
    browser.wait("document.querySelectorAll('tbody tr').length === 2")  # With its dry run.
    browser.wait_for_text("/nodes/node-a/node/cordon", "tbody")

    absent = {"name": "fast", "path": "/srv/fast", "state": "absent", "why": "it is not mounted"}
    unused = {"name": "slow", "path": "/srv/slow", "state": "new"}
    browser.mock_response("/api/v1/pools", {"pools": [absent, unused]})
    visit(browser, "Pools")
    browser.wait_for_text("fast Not shared absent")
    browser.wait_for_text("slow Not shared new")
    assert browser.evaluate("document.querySelector('tbody').innerText").count("Accept") == 1
    look_at_dialogs(browser, "Accept")

    visit(browser, "Tokens")
    look_at_dialog(browser, "Create token")
    submit(browser, "Create", {"Name": MARKUP, "Role": "viewer", "Valid on": "Only node-a"})
    viewer = browser.wait("document.querySelector('dialog[open] [name=secret]').value")
    look(browser, "secret")
    browser.click("Close")
    browser.click("Create token")
    submit(browser, "Create", {"Name": "a mistake", "Expires": "Never"})
    browser.click("Close")
    browser.wait_for_text("viewer all nodes active Never", "tbody")
    assert viewer not in browser.evaluate("document.documentElement.outerHTML")
    look(browser, "tokens")
    browser.press("/")
    browser.type("mistake")
    browser.wait("document.querySelectorAll('tbody tr').length === 1")
    look_at_dialog(browser, "Revoke")
    submit(browser, "Revoke")
    browser.wait_for_text("all nodes revoked", "tbody")

    show_fake_vms(browser, 1000)
    look(browser, "machines")
    browser.click("Next")
    browser.wait_for_text("51–100 of 1000")
    browser.click("Name")
    browser.wait_for_text("web-999", "tbody tr")
    browser.press("/")
    browser.type("WEB-77 stopped")
    browser.wait("document.querySelectorAll('tbody tr').length === 3")

    # As on a node that was built without npm.
    browser.send_command("Network.enable")
    browser.send_command("Network.setBlockedURLs", urls=["*/vendor/*"])
    browser.evaluate("""import('/web/parts/consoles.js').then(() =>
        document.querySelector('#notices').append(document.createElement('serial-console')))""")
    browser.wait_for_text("could not be loaded")

    browser.click("Log out")
    browser.fill("Token", "wrong")
    browser.press("Enter")
    browser.wait_for_text("the token is unknown")
    look(browser, "login")
    browser.evaluate("document.querySelector('h1').append(document.createElement('button'))")
    assert "button-name" in [one[0] for one in violations(browser)], "axe-core does look"
    browser.fill("Token", viewer)
    browser.press("Enter")
    browser.wait_for_text("No VMs yet")
    assert not {"Create VM", "Audit log"} & set(browser.text().splitlines())
    look(browser, "viewer")
    sections = browser.evaluate(
        "[...document.querySelectorAll('[role=group] a')].map((link) => link.innerText)"
    )
    assert "Quorum" in sections
    for section in sections:
        visit(browser, section)
        browser.wait_for_text(section, ".view h1")
        assert not browser.evaluate("document.querySelector('main [role=alert]')?.innerText"), (
            section
        )
        assert not browser.evaluate(
            "[...document.querySelectorAll('.changes')].some((one) => one.offsetParent)"
        )
    for section in ("tokens", "audit"):
        browser.evaluate(f"location.hash = '/{section}'")
        browser.wait_for_text(section.title(), "h1")
        browser.wait_for_text("requires the admin role")
    denied = node.ask("audit?search=forbidden")["records"]
    assert not denied, "the page asks for nothing that a viewer may not"
    node.kill()
    browser.evaluate("location.hash = '/pools'")
    browser.wait_for_text("The node is not responding")
