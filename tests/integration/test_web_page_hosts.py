"""The page's views of hosts in Chromium, and the log through the API, before real nodes."""

from __future__ import annotations

import itertools
import json
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from bench.browser import Browser
from bench.servers.tls import Tls
from novacron.cli.cluster.maintain.checks import Host
from novacron.cli.cluster.maintain.critical import CriticalVoters
from novacron.cluster.maintenance import is_foreign_claim, why_stop_costs_quorum
from novacron.data_directory import DataDirectory
from tests.api.operations.test_alerts import PASSWORD, PATH_SECRET, mail_server
from tests.integration.commands import run_here
from tests.integration.joining_nodes import Machine
from tests.integration.node_process import DEADLINE
from tests.integration.test_web_page import (
    MARKUP,
    done,
    look,
    look_at_dialog,
    open_browser,
    submit,
    visit,
)
from tests.monitoring.servers import Inbox
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

Trio = tuple[Machine, Machine, Machine]
ROWS = "[...document.querySelectorAll('main tbody tr')].map((row) => row.innerText)"


@contextmanager
def machines(root: Path, *names: str) -> Iterator[list[Machine]]:
    nodes = [Machine(root, name, **{"system.name": name, "dwcp.ass.port": "0"}) for name in names]
    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(nothing_left(DataDirectory(node.data)))
        for node in nodes:
            stack.callback(node.kill)
        yield nodes


def log_in(browser: Browser, node: Machine) -> None:
    browser.send_command("Storage.clearCookies")
    browser.open("about:blank")
    browser.log_in(f"https://{node.rest}/", (node.data / "secrets/admin.token").read_text().strip())


def wait_until_all_vote(node: Machine) -> None:
    def serving() -> int:
        voters = node.ask("cluster")["voters"]
        return sum((one["role"], one["state"]) == ("voter", "serves") for one in voters)

    wait_until(lambda: serving() == 3, every=0.5)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trio]:
    """The tests leave it as they found it, but for the last, which takes it apart."""
    with machines(tmp_path_factory.mktemp("hosts"), "node-a", "node-b", "node-c") as (a, b, c):
        a.run("pki", "init")
        a.start()
        for node in (b, c):
            node.join(a)
            node.start(a)
        wait_until_all_vote(a)
        a.run("vm", "create", "web", "--disk=1M", "--memory=64M", "--no-start", "--on=node-c")
        yield a, b, c


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with open_browser(tmp_path_factory.mktemp("browser")) as opened:
        # The browser does not know the CAs of these clusters.
        opened.send_command("Security.setIgnoreCertificateErrors", ignore=True)
        yield opened


@pytest.fixture
def page(cluster: Trio, browser: Browser) -> Browser:
    """The overview of node-a, for its administrator."""
    log_in(browser, cluster[0])
    return browser


def go(browser: Browser, route: str) -> None:
    browser.evaluate(f"location.hash = {route!r}")


def wait_until_listed_as_up(browser: Browser, name: str) -> None:
    """In the table of hosts, which has a host's address below its name."""
    browser.wait(rf"{ROWS}.some((row) => /^{name}\s+127\.0\.0\.1:\d+\s+up\s/.test(row))")


def choose(browser: Browser, select: str, value: str) -> None:
    browser.wait(f"""{{
        const select = document.querySelector({select!r});
        select.value = {value!r};
        select.dispatchEvent(new Event('change'));
    }}""")


def test_the_command_line_reads_the_log_of_another_node(cluster: Trio, tmp_path: Path) -> None:
    a, b, _ = cluster
    stored = b.run("logs", "--json", "-n", "all").splitlines()
    assert len(stored) > 5
    remote = a.run("logs", "--node", "node-b", "--json", "-n", "all").splitlines()
    assert [*map(json.loads, remote[: len(stored)])] == [*map(json.loads, stored)]
    filters = ("--until", json.loads(stored[-1])["time"], "--level", "info", "-n", "3")
    assert a.run("logs", "--node", "node-b", *filters) == b.run("logs", *filters) != ""

    token = tmp_path / "operator.token"
    token.write_text(a.run("token", "create", "logs", "--role", "operator"))
    denied = a.run("logs", "--node", "node-b", "--token-file", str(token), fails=1)
    assert "admin" in denied

    follow = a.command("logs", "--node", "node-b", "--follow", "-n", "1")
    with subprocess.Popen(follow, stdout=subprocess.PIPE, text=True) as following:
        try:
            assert following.stdout is not None
            assert following.stdout.readline()
            with (b.data / "log/novacron.log").open("a") as file:
                file.write('{"level": "info", "message": "written later"}\n')
            assert any("written later" in line for line in following.stdout)
        finally:
            following.send_signal(signal.SIGINT)


def test_logs_and_doctor_of_another_node(cluster: Trio, page: Browser) -> None:
    b = cluster[1]
    planted = {"time": "2026-05-04T10:00:00.000Z", "level": "error", "logger": "novacron.planted"}
    with (b.data / "log/novacron.log").open("a") as file:
        for number in range(120):
            file.write(json.dumps(planted | {"message": f"line {number} {MARKUP}"}) + "\n")
        file.flush()
        go(page, "/overview/node-b/logs/error/planted")
        page.wait_for_text(f"line 119 {MARKUP}", "tbody tr")
        assert len(page.evaluate(ROWS)) == 100
        failure = {"message": "newest", "vm": "web", "exception": {"traceback": "Traceback\n  x"}}
        file.write(json.dumps(planted | failure) + "\n")
    page.wait_for_text("newest vm=web Traceback x", "tbody tr")
    page.click("Older")
    page.wait(f"{ROWS}.length === 20 && {ROWS}[0].includes('line 19 ')")
    page.press("/")
    page.type("NEWEST")
    page.wait(f"{ROWS}.length === 1")
    look(page, "host-logs")
    choose(page, "[aria-label=Period]", "900")
    page.wait_for_text("No matches.")

    page.click("Doctor", ".tabs")
    # Read at once: the report leaves the page while node-b misses a query, as under the command's load.
    shown = page.wait("""document.querySelector('main [role=status]').innerText.includes(' failed, ')
        && document.querySelector('main').innerText""")
    for finding in json.loads(run_doctor(b))["findings"]:
        assert finding["check"] in shown
    assert len(doctor_runs(b)) == 2  # The page's and the command's, however often the page polls.
    page.wait_for_text(" failed, ", "main [role=status]")
    look(page, "host-doctor")

    go(page, "/components/node-c")
    page.wait_for_text("on node-c", "h1")
    go(page, "/overview/nobody/logs")
    page.wait_for_text("The cluster has no node nobody")


def run_doctor(node: Machine) -> str:
    return run_here("doctor", "--json", "--data-dir", str(node.data), "--set=api.tls=on").out


def doctor_runs(node: Machine) -> list[Any]:
    records: list[Any] = node.ask("audit?action=node.doctor&outcome=started")["records"]
    return records


def test_receivers_of_every_kind_are_added_tested_and_removed(
    page: Browser, tmp_path: Path
) -> None:
    authority = Tls(tmp_path)
    with Inbox() as inbox, mail_server(authority) as (server, mailbox):
        visit(page, "Alerts")
        page.click("Receivers", ".tabs")
        page.wait_for_text("nobody is notified")
        hook = {"Name": "chat", "URL": f"{inbox.url}/hook/{PATH_SECRET}"}
        page.click("Add receiver")
        submit(page, "Add", hook | {"URL": "chat.example"})
        page.wait_for_text("http:// or https://", "dialog [role=alert]")
        submit(page, "Add", hook)
        page.wait_for_text("chat Webhook 127.0.0.1")
        page.click("Add receiver")
        submit(page, "Add", hook)
        page.wait_for_text("A receiver named chat exists", "dialog [role=alert]")
        choose(page, "dialog [name=kind]", "alertmanager")
        submit(page, "Add", {"Name": "central", "URL": inbox.url})
        page.wait_for_text("central Alertmanager")
        page.click("Add receiver")
        choose(page, "dialog [name=kind]", "mail")
        page.click("Private CA")
        page.fill("Or its file", authority.ca_certificate)
        page.wait("document.querySelector('dialog textarea').value")
        look(page, "dialog-add-receiver")
        login = {"User": "ops", "Password": PASSWORD, "SMTP server": server}
        submit(page, "Add", {"Name": "ops", "Recipients": "a@example.org; b@example.org", **login})
        page.wait_for_text("a@example.org, b@example.org")

        look_at_dialog(page, "Send test alert")
        submit(page, "Send", {"From node": "node-b"})
        page.wait_for_text("ops Mail delivered", "dialog")
        assert "failed" not in page.text("dialog")
        assert "test alert from node-b" in json.dumps(inbox.messages)
        assert "test alert from node-b" in json.dumps(inbox.managed)
        assert mailbox[-1].rcpt_tos == ["a@example.org", "b@example.org"]
        page.click("Close", "dialog")

        inbox.status = 503
        page.click("Send test alert")
        submit(page, "Send", {"From node": "node-c"})
        page.wait_for_text("503", "dialog")
        look(page, "dialog-test-alert")
        page.click("Close", "dialog")
        page.wait(f"{ROWS}.some((row) => /^chat.*failed.*node-c.*503/s.test(row))")
        assert PATH_SECRET not in page.text()
        look(page, "alert-receivers")

        page.click("Replace")
        submit(page, "Replace", {"URL": f"http://localhost:{inbox.server_port}"})
        page.wait_for_text("central Alertmanager localhost")
        go(page, "/overview/node-c/receivers")
        page.wait_for_text("node-c", "h1")
        for left in (2, 1, 0):
            page.click("Remove")
            submit(page, "Remove")
            page.wait(f"{ROWS}.length === {left}")


def test_an_operator_and_a_viewer_are_offered_only_what_they_may_do(
    cluster: Trio, page: Browser
) -> None:
    for role, tabs, buttons in (
        (
            "operator",
            "Summary Doctor Maintenance Addresses Receivers",
            ["Rebalance", "Set automatic balancing"],
        ),
        ("viewer", "Summary Addresses Receivers", []),
    ):
        token = cluster[0].run("token", "create", role, "--role", role)
        page.click("Log out")
        page.fill("Token", token.strip())
        page.press("Enter")
        page.wait_for_text(f"Logged in as {role}", "nav")
        visit(page, "Hosts")
        offered = "[...document.querySelectorAll('main .changes')].map((one) => one.innerText)"
        assert page.evaluate(offered) == buttons
        go(page, "/overview/node-b/logs")
        page.wait_for_text("This view requires the admin role")
        assert page.text(".tabs").split() == tabs.split()


class Answers:
    """Stands in for the cluster that `cluster maintain` asks."""

    def __init__(self, **answers: Any) -> None:
        self.get = lambda path: answers[path.rpartition("/")[2]]


def test_the_page_judges_the_quorum_and_the_voters_as_cluster_maintain_does(page: Browser) -> None:
    def view(states: tuple[str, ...]) -> dict[str, Any]:
        voters = [
            {"node_id": f"n{n}", "name": f"n{n}", "role": "voter", "state": state}
            for n, state in enumerate(states)
        ]
        return {"voters": voters, "leader": "n0"}

    def node(id: str, code: str, severity: str) -> dict[str, Any]:
        reason = {"code": code, "severity": severity, "text": f"{code}: {id}", "remedy": ""}
        return {"node_id": id, "name": id, "status": "up", "condition": {"reasons": [reason]}}

    def failures(call: str, cases: list[Any]) -> Any:
        return page.evaluate(f"""import('./web/parts/host-checks.js').then((checks) =>
            {json.dumps(cases)}.map((given) => checks.{call}(...given).state === 'failed'))""")

    views = [
        view(one) for n in range(1, 6) for one in itertools.product(("serves", "down"), repeat=n)
    ]
    hosts = [{"node_id": id, "name": id} for id in ("n0", "spare")]
    cases = list(itertools.product(views, hosts))
    expected = [bool(why_stop_costs_quorum(one, host["node_id"])) for one, host in cases]
    assert set(expected) == {True, False}
    assert failures("quorumCheck", cases) == expected

    codes = ("disk.full", "pool.absent", "vm.paused", "alert.firing", "component.degraded")
    whole = view(("serves",) * 3)
    lists = [
        [node("n0", own, "critical"), node(other, code, severity)]
        for own, code in itertools.product(codes, repeat=2)
        for other, severity in (("n1", "critical"), ("n1", "warning"), ("spare", "critical"))
    ]
    expected = [
        bool(
            CriticalVoters(Answers(cluster=whole, nodes={"nodes": nodes}), ()).why_critical(
                Host("n0", "n0")
            )
        )
        for nodes in lists
    ]
    assert set(expected) == {True, False}
    assert failures("votersCheck", [(whole, nodes, nodes[0]) for nodes in lists]) == expected


MISSED_QUERY = re.compile("Not up: |does not respond|no response within|node is unreachable")
"""What a dialog says of a node that has just missed a query of 1 s, as on a busy machine."""
ANSWERED = """{
    const button = document.querySelector('dialog[open] .footer button:last-of-type');
    button ? !button.disabled && button.closest('dialog').innerText : 'closed'
}"""


def open_drain_to(browser: Browser, name: str) -> bool:
    """False if the dialog does not offer that node, since it keeps those that were up at its opening."""
    browser.click("Drain", "header")
    if name in browser.wait("document.querySelector('dialog[open] select').innerText"):
        return True
    browser.click("Cancel")
    return False


def check(browser: Browser, expected: str, fields: dict[str, Any] | None = None) -> None:
    """Ask the dialog for its dry run, until it has one for which every node has responded."""

    def is_complete() -> bool:
        # An edit discards the last one.
        browser.evaluate("document.querySelector('dialog form').dispatchEvent(new Event('input'))")
        submit(browser, "Check", fields)
        shown = " ".join(browser.wait(ANSWERED).split())
        assert expected in shown or MISSED_QUERY.search(shown), shown
        return expected in shown

    wait_until(is_complete, f"a dry run with {expected!r}")


def confirm_drain(browser: Browser) -> bool:
    """False while the page refuses because of a missed query."""
    verb = browser.text("dialog button.primary")
    if verb == "Check":
        assert MISSED_QUERY.search(shown := browser.text("dialog")), shown
    browser.click(verb)
    shown = browser.wait(ANSWERED)
    assert shown == "closed" or verb == "Check" or MISSED_QUERY.search(shown), shown
    return bool(shown == "closed")


def test_a_host_is_maintained_lost_and_removed_and_the_rest_shut_down(
    cluster: Trio, page: Browser, tmp_path: Path
) -> None:
    a, b, c = cluster
    visit(page, "Hosts")
    wait_until_listed_as_up(page, "node-c")
    look(page, "hosts")
    page.click("Rebalance")
    submit(page, "Check", {"Spread": True})
    page.wait_for_text("No migration would improve", "dialog")
    look(page, "dialog-rebalance")
    page.click("Cancel")
    page.send_command("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    page.click("Download cluster backup")
    done(page, "Cluster backup")
    wait_until(lambda: [one for one in tmp_path.glob("cluster-*.backup") if one.stat().st_size])
    [saved] = tmp_path.glob("cluster-*.backup")
    assert "Restored 0 of " in a.run("cluster", "restore", str(saved), "--yes")

    go(page, "/overview/node-c/maintenance")
    page.wait_for_text("node-c is not safe to reboot")
    wait_until(lambda: open_drain_to(page, "node-b"), "node-b as a destination")
    check(page, "web node-b", {"Destination node": "node-b"})
    look(page, "dialog-drain")
    page.click("Cancel")
    page.click("Drain for maintenance")
    check(page, "web node-")
    wait_until(lambda: confirm_drain(page), "the page to accept the drain")
    # In this order: the notice leaves after five seconds, and the view may take longer to follow.
    done(page, "Drain node-c for maintenance")
    page.wait_for_text("node-c is safe to reboot")
    assert c.ask("vms")["vms"] == []
    assert is_foreign_claim(c.ask("node/capacity")["reason"], "a run of the command")
    look(page, "host-maintenance")

    c.kill()
    page.wait_for_text("Waiting for node-c to come back")
    go(page, "/overview/node-b/maintenance")
    page.wait_for_text("Stopping node-b would leave 1 of 3 voters")
    page.wait_for_text("node-c is cordoned for cluster maintain on the web page")
    assert "Drain for maintenance" not in page.text("main")
    look(page, "host-maintenance-refused")
    c.start(a)
    wait_until_all_vote(a)
    go(page, "/overview/node-c/maintenance")
    page.wait_for_text("node-c is safe to reboot")
    page.click("Undrain")
    done(page, "Undrain node-c")
    assert [vm["name"] for vm in c.ask("vms")["vms"]] == ["web"]
    visit(page, "Tasks")
    page.click("Undraining node-c")
    page.wait_for_text("Migrated back 1 VM: web.")

    c.kill()
    go(page, "/overview/node-c/logs")
    page.wait_for_text("node-c has been down since")
    page.wait_for_text("Recover", "tbody")
    assert not page.evaluate("document.querySelector('main [role=alert]')")
    assert page.text(".tabs").split() == ["Summary", "Maintenance"]
    look(page, "host-down")
    visit(page, "Hosts")
    page.click("Shut down cluster")
    submit(page, "Check")
    page.wait_for_text("node-c cannot take part", "dialog")
    assert page.text("dialog button.primary") == "Check"
    page.click("Cancel")
    page.click("node-c")
    look_at_dialog(page, "Remove")
    page.wait_for_text("It still has 1 VM: web", "dialog")
    assert not page.evaluate("document.querySelector('dialog form').checkValidity()")
    submit(page, "Remove", {"The host of node-c": True})
    page.wait_for_text("web is lost with the node", "dialog")
    page.click("Close", "dialog")
    assert [one["name"] for one in a.ask("nodes")["nodes"]] == ["node-a", "node-b"]

    visit(page, "Hosts")
    page.click("Cancel shutdown")
    submit(page, "Start VMs again")
    page.wait_for_text("No node that responds is shutting down", "dialog")
    page.click("Close", "dialog")
    page.click("Shut down cluster")
    check(page, "these nodes stop: node-a, node-b", {"Time for each guest": "90 s"})
    look(page, "dialog-shutdown")
    submit(page, "Shut down")
    page.wait_for_text("Stopped node-b. node-a stops last", "dialog")
    for node in (a, b):
        assert node.process is not None
        assert node.process.process.wait(DEADLINE) == 0


def test_a_host_joins_with_the_command_and_token_that_the_page_shows(
    browser: Browser, tmp_path: Path
) -> None:
    with machines(tmp_path, "node-a", "node-d") as (founder, joiner):
        founder.run("pki", "init")
        founder.start()
        log_in(browser, founder)
        visit(browser, "Hosts")
        look_at_dialog(browser, "Add host")
        submit(browser, "Create join token", {"Name": " node-d "})
        browser.wait_for_text("Run this on node-d", "dialog")
        look(browser, "dialog-join")
        shown = "[...document.querySelectorAll('dialog textarea')].map((one) => one.value)"
        command, secret = browser.evaluate(shown)
        browser.click("Close", "dialog")
        (tmp_path / "token").write_text(secret)
        sudo, program, *words, source = shlex.split(command)
        assert (sudo, program, source) == ("sudo", "novacron", "-")
        joiner.run(*words, str(tmp_path / "token"))
        joiner.start()
        wait_until_listed_as_up(browser, "node-d")
        browser.click("node-d")
        set_and_remove_addresses(browser)

        joiner.kill()
        browser.click("Remove")
        submit(browser, "Remove", {"The host of node-d": True, "Revoke": True})
        browser.wait_for_text("Its certificates are revoked", "dialog")


def set_and_remove_addresses(page: Browser) -> None:
    page.click("Addresses", ".tabs")
    page.wait_for_text("node-a first 127.0.0.1")
    look_at_dialog(page, "Set second address")
    submit(page, "Save", {"Address": "127.0.0.1"})
    page.wait_for_text("the node's first address", "dialog [role=alert]")
    submit(page, "Save", {"Address": " 127.0.1.2 "})
    page.click("Close", "dialog")
    page.wait_for_text("Second 127.0.1.2")
    look(page, "host-addresses")
    visit(page, "Hosts")
    look_at_dialog(page, "Set data network")
    submit(page, "Save", {"Subnet": "127.0.1.0/24"})
    page.wait_for_text("transfers use 127.0.1.0/24")
    page.click("Set data network")
    page.evaluate("document.querySelector('dialog input').value = ''")
    submit(page, "Save")
    page.wait_for_text("use the nodes' first addresses")
    look_at_dialog(page, "Set CPU cap")
    submit(page, "Save", {"Cap": "x86-64-v2"})
    page.wait_for_text("within the cap x86-64-v2")
    go(page, "/overview/node-d/addresses")
    page.click("Remove second address")
    submit(page, "Remove")
    page.wait_for_text("Second None")
