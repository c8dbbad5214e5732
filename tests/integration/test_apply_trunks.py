"""The key ``trunk`` of apply files, before a real node."""

import pytest

from tests.integration.test_apply import apply, converge
from tests.integration.test_web_page_networks import node as node
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]

SITE = """\
networks: {uplink: {bridge: br0, trunk: [10-29]}}
vms:
  router: {state: stopped, memory: 64M, disks: {root: {size: 1M}}, nics: [{network: uplink, %s}]}
"""


def test_a_trunk_is_created_printed_and_removed(node):
    assert "anti_spoofing" in apply(node, SITE % "trunk: 10", "--dry-run", fails=1)
    converge(node, SITE % "trunk: [20-29, 10], anti_spoofing: false")
    assert "trunk: 10,20-29" in node.run("vm", "show", "router", "--yaml")
    assert "anti_spoofing" in apply(node, SITE % "anti_spoofing: true", "--dry-run", fails=1)
    for options in (), ("--dry-run",):
        assert "VLAN 30" in apply(node, SITE % "trunk: 30", *options, fails=1)
    converge(node, SITE.replace("10-29", "10-30") % "trunk: [20, 30]")
    converge(node, SITE % "anti_spoofing: false")
    assert "router lists VLAN 30" in node.run("network", "show", "uplink")
    node.run("network", "edit", "uplink", "--trunk", "20", "--trunk", "30")
    assert node.ask("networks/uplink")["trunk"] == "20,30"
    converge(node, SITE.replace("[10-29]", "none") % "trunk: none, anti_spoofing: true")
    assert node.ask("networks/uplink")["trunk"] is None
    assert node.ask("vms/router")["nics"][0]["trunk"] is None
