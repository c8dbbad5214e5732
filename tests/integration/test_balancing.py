"""Three busy guests on one of three real nodes: the page's plan, and automatic balancing."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.browser import Browser
from tests.integration.test_web_page import look, open_browser, submit, visit
from tests.integration.test_web_page_hosts import Trio, go, log_in, machines, wait_until_all_vote
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

BOOTED = b"~"
BUSY_CODE = bytes.fromhex(
    f"baf803 b0{BOOTED.hex()} ee fb"  # print that on the serial port; sti
    "f4 0f31 6689c3"  # wait: hlt; rdtsc; mov ebx, eax
    "0f31 6629d8 66c1e817 74f5"  # spin: rdtsc; sub eax, ebx; shr eax, 23; jz spin
    "ebed"  # jmp wait
)
"""Spins for 2**23 cycles after each of the timer's 18 ticks a second: about 5 % of a CPU."""
BUSY_BOOT_SECTOR = BUSY_CODE.ljust(510, b"\0") + b"\x55\xaa"
CAPACITY = "0.005"
"""So little that one guest overloads a host, however small its share of a busy machine is."""
VMS = ("db", "mail", "web")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trio]:
    root = tmp_path_factory.mktemp("balancing")
    with machines(root, "node-a", "node-b", "node-c") as (a, b, c):
        for node in (a, b, c):
            node.settings["orchestration.cpu_capacity"] = CAPACITY
        a.run("pki", "init")
        a.start()
        for node in (b, c):
            node.join(a)
            node.start(a)
        wait_until_all_vote(a)
        (root / "busy.raw").write_bytes(BUSY_BOOT_SECTOR.ljust(2**20, b"\0"))
        a.run("image", "import", str(root / "busy.raw"), "--kind=disk")
        yield a, b, c


@pytest.fixture
def page(cluster: Trio, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with open_browser(tmp_path_factory.mktemp("browser")) as browser:
        browser.send_command("Security.setIgnoreCertificateErrors", ignore=True)
        log_in(browser, cluster[1])
        yield browser


def places(cluster: Trio) -> list[list[str]]:
    return [[vm["name"] for vm in node.ask("vms")["vms"]] for node in cluster]


def test_bad_settings_are_refused(cluster: Trio) -> None:
    a = cluster[0]
    assert "from 1s to 1h" in a.run("rebalance", "--interval", "2h", fails=2)
    with pytest.raises(SystemExit, match="2"):
        a.run("rebalance", "--auto", "on", "--dry-run")
    assert "at least 1M" in a.run("rebalance", "--limit", "5k", fails=2)
    assert "200 MiB/s" in a.run("rebalance", "--limit", "200MiB")
    assert "half of the link's speed" in a.run("rebalance", "--limit", "auto")
    assert "off" in a.run("rebalance", "--auto", "Status").splitlines()[0]


def test_the_page_shows_the_plan_and_busy_guests_spread_out_and_stay(
    cluster: Trio, page: Browser
) -> None:
    a, b, c = cluster
    for name in VMS:
        a.run("vm", "create", name, "--image=busy", "--memory=64M", "--on=node-a", "--no-start")
        a.run("vm", "nic", "remove", name, "net0")  # VMs on the user network stay.
    a.run("vm", "start", *VMS)
    go(page, f"/machines/{a.ask('vms/db')['id']}")
    page.click("Edit start and placement")
    submit(page, "Save", {"Balancing": "Exempt"})
    wait_until(lambda: a.ask("vms/db")["balancing"] == "exempt", every=0.1)
    # Measure only from here on: the firmware takes a whole CPU, and the predictor would remember it.
    consoles = [Path(a.ask(f"vms/{name}")["console_log"]) for name in VMS]
    wait_until(lambda: all(BOOTED in console.read_bytes() for console in consoles), every=0.1)
    a.run("rebalance", "--interval", "1s")

    def is_planned() -> bool:
        moves = c.json("rebalance", "--dry-run")["moves"]
        return [move["cause"] for move in moves] == ["load", "load"]

    wait_until(is_planned, every=1.0)
    assert "the predicted CPU load of node-a is" in c.run("rebalance", "--dry-run")
    visit(page, "Hosts")
    page.click("Rebalance")
    submit(page, "Check")
    page.wait_for_text("the predicted CPU load of node-a is", "dialog")
    page.wait_for_text("node-c 0 % to ", "dialog")
    look(page, "dialog-rebalance-loads")
    page.click("Cancel")
    assert places(cluster) == [list(VMS), [], []]

    page.click("Set automatic balancing")
    submit(page, "Save", {"Migrate VMs off": True, "Rate limit": "100M"})
    wait_until(
        lambda: a.ask("cluster/balancing")["limit_bytes_per_second"] == 100 * 2**20, every=0.1
    )
    wait_until(lambda: [len(vms) for vms in places(cluster)] == [1, 1, 1], every=0.5)
    spread = places(cluster)
    assert spread[0] == ["db"]
    page.wait_for_text("db is exempt", "main")
    page.wait_for_text("node-a to node-c", "main")
    look(page, "hosts-balancing")
    page.open("about:blank")

    b.kill()
    b.start(a)

    def have_pauses_ended() -> bool:
        overloaded = a.ask("cluster/balancing")["overloaded"]
        return sum("room for the load" in text for text in overloaded) == 2

    wait_until(have_pauses_ended, every=0.5)
    state = c.json("rebalance", "--auto", "status")
    assert [move["state"] for move in state["moves"]] == ["done", "done"]
    assert places(cluster) == spread
    assert "host.overloaded" in json.dumps(a.ask("cluster/nodes"))
    audited = json.dumps(a.json("audit", "show", "--last", "1000"))
    assert all(move["reason"] in audited for move in state["moves"])
    assert "off" in a.run("rebalance", "--auto", "off").splitlines()[0]
