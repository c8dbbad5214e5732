"""What three hosts show and send when one loses a cable, and then all its links."""

from __future__ import annotations

import re
from contextlib import ExitStack

import pytest

from bench.lab.netns import Lab
from tests.lab.privilege import needs_lab
from tests.monitoring.servers import Inbox
from tests.trials.faults import split
from tests.trials.site import Host, Site
from tests.trials.test_spare_link import SECOND_SUBNET, wire_second_network

pytestmark = [needs_lab, pytest.mark.slow]

IGNORED = '["NovaCronBootSlow", "NovaCronLoopStalled", "NovaCronPoolFilling"]'
"""They depend on the machine that runs the test."""

SLOW_API = re.compile(r"component api is degraded: connections to \S+ are slow")


def firing(host: Host) -> list[tuple[str, bool]]:
    found = host.ask("cluster/alerts")["alerts"]
    return [(one["name"], one.get("leads", True)) for one in found if one["state"] == "firing"]


def test_a_pulled_cable_is_one_sentence_one_alert_and_one_message() -> None:
    with ExitStack() as stack:
        lab = stack.enter_context(Lab())
        settings = {"monitoring.alerts.interval": "1", "monitoring.alerts.ignore": IGNORED}
        site = Site(stack, 3, lab, **settings)
        stack.callback(lambda: print(*site.log(), sep="\n"))
        switch = wire_second_network(lab, site)
        first, victim, third = site.hosts
        # The webhook is on the router, so a host reaches it also when it reaches no peer.
        with site.router.entered():
            inbox = stack.enter_context(Inbox(first.gateway))
        for host in site.hosts:
            host.settings["monitoring.alerts.webhook"] = f"{inbox.url}/hook"
        site.form()
        first.run("image", "import", str(site.image), "--kind", "disk", "--pool", "team")
        site.until_voting(3)
        first.run("cluster", "data-network", SECOND_SUBNET)
        on = ("--pool", "team", "--node", victim.name, "--on-node-loss", "restart")
        site.create(victim, "web", *on)
        site.until(lambda: not victim.vms()["web"]["exposed"], "the fail-over of web")

        def sent() -> list[str]:
            return [
                line for one in inbox.messages for line in re.findall(r"(?m)^\[.*", one["text"])
            ]

        def shown(host: Host) -> list[str]:
            """Return the headlines, and the reasons that stand apart from them."""
            text = host.run("nodes")
            lines = re.findall(r"(?m)^(?!see:)\S.*", text.partition("\n\n")[0])
            lines += re.findall(r"(?m)^(?:warning|critical)\b.*", text + host.run("status"))
            print(host.name, lines)
            # On a busy machine a node finds its own API slow, which has nothing to do with a cable.
            return [one for one in lines if not SLOW_API.search(one)]

        def wait_for_only(host: Host, sentence: str) -> None:
            """The nodes notice a fault one after another, so the first moments may show more."""

            def is_alone() -> bool:
                return [bool(re.fullmatch(sentence, one)) for one in shown(host)] == [True]

            site.until(is_alone, f"{host.name} to say only: {sentence}", every=2.0)

        switch.configure(f"link set port{victim.number} down")
        site.until(lambda: len(firing(first)) == 3 and sent(), "the alerts of all hosts", every=2.0)
        assert sorted(firing(third)) == [
            ("NovaCronNetworkDown", one) for one in (False, False, True)
        ]
        peers = f"{first.name} and {third.name}"
        wait_for_only(
            third,
            f"{victim.name} is cut off from {peers} on the second network, and only the other network connects them.",
        )
        assert third.run("alerts", "--cluster").count("\n- NovaCronNetworkDown") == 2
        down = f"NovaCronNetworkDown: The second network is down from {victim.name} towards {first.name}, {third.name}"
        assert sent() == [f"[FIRING] {down}"]

        with split(site, [victim]):
            inbox.messages.clear()
            lost = f"[FIRING] NovaCronNodeLost: {victim.name} is down, or cut off from the quorum"
            site.until(
                lambda: firing(first).count(("NovaCronNodeLost", False)) and len(sent()) >= 3,
                "the alerts of both survivors",
                every=2.0,
            )
            assert [name for name, leads in firing(third) if leads] == ["NovaCronNodeLost"]
            wait_for_only(third, f"{victim.name} has been down since .*")
            wait_for_only(victim, f".*so {victim.name} cannot reach a quorum.*")
            # One message from each side of the cut.
            assert sorted(sent()) == [
                f"[FIRING] NovaCronNodeIsolated: {victim.name} reaches none of the 2 other nodes",
                lost,
                f"[RESOLVED] {down}",
            ]
            assert f"was taken over from {victim.name}" in str(inbox.messages)
