"""A node without a vote loses one of its two networks, and stays a member with a heartbeat."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import trio

from bench.lab.netns import Lab, Namespace
from tests.lab.privilege import needs_lab
from tests.sampling import soak_only
from tests.trials.site import PATIENCE, Host, Site

pytestmark = [needs_lab, soak_only]

SECOND_SUBNET = "10.78.0.0/24"
TROUBLE = ("peer session lost", "gossip mode", "fenced")
"""Not a failed heartbeat: the one in flight at a cut may time out, and the lease outlasts that."""


def wire_second_network(lab: Lab, site: Site) -> Namespace:
    """Return the switch. The first network is routed, and has the default route."""
    switch = lab.namespace("switch")
    switch.configure("link add bridge type bridge", "link set bridge up")
    for host in site.hosts:
        port, address = f"port{host.number}", f"10.78.0.{host.number + 1}"
        switch.configure(
            f"link add {port} type veth peer name second netns {host.namespace.name}",
            f"link set {port} master bridge up",
        )
        host.namespace.configure(f"address add {address}/24 dev second", "link set second up")
        host.settings["network.second_address"] = address
    return switch


@contextmanager
def dead(switch: Namespace) -> Iterator[None]:
    """The hosts keep their carrier."""
    switch.configure("link set bridge down")
    yield
    switch.configure("link set bridge up")


def paths_down(host: Host) -> list[str]:
    peers = host.ask("peers")["peers"]
    return [path["name"] for peer in peers for path in peer.get("paths", ()) if not path["is_up"]]


def reasons(host: Host) -> list[str]:
    found = host.ask("condition")["reasons"]
    return [one["text"] for one in found if one["code"] == "network.down"]


def alerts(host: Host) -> list[str]:
    found = host.ask("alerts")["alerts"]
    return [one["summary"] for one in found if one["name"] == "NovaCronNetworkDown"]


def wait_for_heartbeats(host: Host, voter: Host) -> None:
    async def wait() -> None:
        with trio.fail_after(PATIENCE):
            for _ in range(2):
                await host.next_heartbeat(voter)

    trio.run(wait)


def test_a_node_keeps_its_sessions_and_heartbeat_and_alerts_while_either_network_is_down() -> None:
    with ExitStack() as stack:
        lab = stack.enter_context(Lab())
        site = Site(stack, 4, lab, **{"monitoring.alerts.interval": "1"})
        stack.callback(lambda: print(*site.log(), sep="\n"))
        switch = wire_second_network(lab, site)
        site.form()
        site.until_voting(3)
        voting = {row["node_id"] for row in site.hosts[0].ask("cluster")["voters"]}
        [host] = (one for one in site.hosts if one.id not in voting)
        voters = site.without([host])
        names = ", ".join(one.name for one in voters)

        def is_whole() -> bool:
            paths = [peer.get("paths", ()) for peer in host.ask("peers")["peers"]]
            return list(map(len, paths)) == [2] * 3 and not paths_down(host) + reasons(host)

        site.until(is_whole, "two paths to each voter")
        wait_for_heartbeats(host, voters[0])
        before = set(site.log())
        faults = (
            ("first", site.cut([(host, one) for one in voters] + [(one, host) for one in voters])),
            ("second", dead(switch)),
            ("first", site.cut([(one, host) for one in voters])),
        )
        for number, (name, fault) in enumerate(faults):
            with fault:
                wait_for_heartbeats(host, voters[0])
                said = [f"the {name} network is down towards {names}"]
                site.until(lambda said=said: reasons(host) == said, "the condition")
                assert paths_down(host) == [name] * 3
                if number == 0:
                    site.until(lambda: alerts(host), "the alert")
                    [summary] = alerts(host)
                    assert summary.startswith("The first network is down from ")
                    assert summary.endswith(f" towards {names}")
                    assert host.run("peers").count(" down ") == 3
            site.until(lambda: is_whole() and not alerts(host), "the repair")
        news = [line for line in site.log() if line not in before]
        assert [line for line in news if any(word in line for word in TROUBLE)] == []
