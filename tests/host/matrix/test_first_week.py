"""A member of an Active Directory domain creates a VM from a template, and gets a lost file back.

The member's browser is at node-b, which does not vote and does not have the template.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from bench.browser import Browser, launch_chromium
from tests.directories.samba import DOMAIN, REALM, Samba
from tests.host import builds
from tests.host.guests import in_guest, wait_for_agent
from tests.host.hosts import SHARED_POOL, Host, Site, wait_for
from tests.host.matrix import first_week
from tests.host.matrix.first_week import GROUP, MEMBER
from tests.integration.file_visit import fetch_file
from tests.integration.test_web_page import type_in_console

CONTROLLER = f"dc1.{REALM}"


@pytest.fixture(scope="module")
def domain(site: Site, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Samba]:
    namespace = site.add_server(CONTROLLER, "198.51.100.5")
    with Samba.running(tmp_path_factory.mktemp("domain"), namespace, CONTROLLER) as samba:
        first_week.add_people(samba)
        yield samba


@pytest.fixture(scope="module")
def hosts(site: Site, domain: Samba) -> list[Host]:
    reader = builds.file_reader_package()

    def install(host: Host) -> None:
        host.install()
        host.follow("Install etcd")
        host.put_package(reader)
        host.follow("Install the file reader")

    added = [site.add_host() for _ in range(2)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(install, added))
    site.join_hosts()
    site.members = added
    site.wait_for_voters()
    return added


@pytest.fixture(scope="module")
def browser(
    site: Site, hosts: list[Host], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Browser]:
    client = site.add_client()
    client.configure("link set lo up")
    with client.entered():
        launched = launch_chromium(tmp_path_factory.mktemp("browser"), [hosts[1].address])
        browser = site.cleanup.enter_context(launched)
    browser.send_command("Security.setIgnoreCertificateErrors", ignore=True)
    yield browser
    assert browser.faults == []


def test_an_administrator_connects_the_domain(hosts: list[Host], domain: Samba) -> None:
    first = hosts[0]
    first.put(domain.ca_file, "corp-ca.pem")
    first.put(domain.password_file, "password")
    first.novacron(
        f"directory set {domain.ldaps_url} --base {domain.base} --bind-user {domain.bind_user}"
        " --directory-ca corp-ca.pem --password-file password --recheck 5s"
    )
    first.novacron("project create shop")
    first.novacron(f"group map {GROUP} --role operator --project shop")
    assert "operator in shop" in first.novacron(f"directory test {MEMBER}")

    first.run(f"sudo install -d -o novacron -g novacron {SHARED_POOL}/backups")
    first.novacron(f"backup target add vault {SHARED_POOL}/backups --password-file password")


def test_an_administrator_turns_a_vm_into_a_template(hosts: list[Host], tmp_path: Path) -> None:
    first = hosts[0]
    first.put(first_week.build_disk(tmp_path), "plain.raw")
    first.novacron("image import plain.raw")
    first.novacron("vm create gold --image plain --memory 192M --node node-a")
    wait_for_agent(first, "gold")
    in_guest(first, "gold", "until [ -e /mnt/motd ]; do sleep 1; done")
    in_guest(first, "gold", "echo golden >/mnt/motd")
    first.novacron("vm stop gold")
    first.novacron("image create base --from-vm gold")
    first.novacron("vm delete gold")
    first.novacron("project edit shop --images base")


def test_a_member_logs_in_through_a_nested_group(browser: Browser, hosts: list[Host]) -> None:
    browser.open(f"https://{hosts[1].address}:7400/")
    first_week.log_in(browser, "eve")
    browser.wait_for_text("no access")
    first_week.log_in(browser, f"{DOMAIN}\\{MEMBER.upper()}")
    browser.wait_for_text(f"Logged in as {MEMBER} operator in shop", "nav")
    assert [(one["name"], one["source"]) for one in hosts[0].json("user list")["users"]] == [
        (MEMBER, "directory")
    ]


def test_the_member_creates_a_vm_from_the_template(browser: Browser, hosts: list[Host]) -> None:
    first_week.create_vm(browser, "web", "base", "node-b")
    type_in_console(browser, "echo $(hostname) is $(cat /mnt/motd)", "web is golden")
    vm = hosts[0].json("vm show shop_web")
    assert (vm["node"], vm["memory_bytes"]) == ("node-b", 192 * 2**20)


def test_the_member_fetches_a_deleted_file_from_a_backup(
    browser: Browser, hosts: list[Host], tmp_path: Path
) -> None:
    report = first_week.back_up_and_lose_a_file(browser, "web")
    browser.click("Backups", ".tabs")
    assert fetch_file(browser, "root.part2", "/notes/report.txt", tmp_path) == report
    records = hosts[1].novacron("audit export").splitlines()
    assert any('"vm.files"' in one and f"user:{MEMBER}" in one for one in records)


def test_a_member_who_is_disabled_in_the_domain_is_out(
    browser: Browser, hosts: list[Host], domain: Samba
) -> None:
    assert [one["user"] for one in hosts[0].json("logins")["logins"]] == [MEMBER]
    domain.disable(MEMBER)
    wait_for(lambda: not hosts[0].json("logins")["logins"], "the login to end")
    browser.wait("document.querySelector('input[type=password]') !== null")
    first_week.log_in(browser, MEMBER)
    browser.wait_for_text("wrong", "[role=alert]")
    assert hosts[0].json("logins")["logins"] == []
    assert hosts[1].state("shop_web") == "running"
