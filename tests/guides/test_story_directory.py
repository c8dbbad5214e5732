"""The guide to Active Directory, on one host beside Samba's domain controller."""

import pytest

from tests.directories.samba import Samba
from tests.directories.server import PASSWORD
from tests.guides.hosts import Lan
from tests.guides.reader import assert_pages_hold
from tests.guides.stories import Story
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

CONTROLLER = "dc1.corp.test"


def host_and_domain(lan: Lan) -> None:
    host, server = lan.add_host("node-a"), lan.add_host("dc1")
    domain = lan.lab.enter(Samba.running(lan.home.parent / "dc", server.namespace, CONTROLLER))
    domain.modify(domain.base, lockoutThreshold="5")
    domain.add_group("Staff")
    domain.add_group("Platform", groups=["Staff"])
    domain.add_user("ada", groups=["Platform"])
    lan.answers = {r"[Pp]assword: ": lambda shown: PASSWORD}
    host.run(
        f"printf '%s\\n' '{server.address} {CONTROLLER}' '{host.address} node-a' >>/etc/hosts",
        f"cp {domain.ca_file} corp-ca.pem",
    )
    host.install(api={"listen_address": "0.0.0.0"})
    host.boot()
    host.run("novacron project create shop", "cp /var/lib/novacron/pki/ca.pem .")


STORY = Story(host_and_domain, ["directory.md"])


def test_the_commands_print_what_the_page_shows():
    assert_pages_hold(STORY)
