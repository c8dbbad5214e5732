"""Rate limits on a real bridge."""

import json
import socket

import pytest

from novacron.vm.networks.description import Port, port_name
from novacron.vm.networks.kernel.commands import run
from novacron.vm.networks.kernel.rate_limits import RateLimits
from tests.vm.networks.kernel.frames import RARP, Hub

MAC = "52:54:00:00:00:05"
TAP, IFB = port_name(MAC), "nci525400000005"


def limited(bits_per_second):
    return Port(network=1, mac=MAC, limit_bits_per_second=bits_per_second)


def buckets():
    queues = json.loads(run("tc", "-s", "-json", "qdisc"))
    return {queue["dev"]: queue for queue in queues if queue["kind"] == "tbf"}


def rates():
    return {device: queue["options"]["rate"] * 8 for device, queue in buckets().items()}


@pytest.fixture
def hub(own_network):
    with Hub(MAC, "uplink") as hub:
        yield hub


@pytest.mark.parametrize(("sender", "device"), [(MAC, IFB), ("uplink", TAP)])
def test_a_flood_overflows_the_queue_of_its_direction(hub, sender, device):
    RateLimits().limit(limited(8000))
    for _ in range(900):
        hub.send(sender, RARP + bytes(1400))
    assert {name for name, queue in buckets().items() if queue["drops"]} == {device}


def test_a_limit_is_changed_repaired_and_removed(hub):
    limits = RateLimits()
    limits.sync([limited(10**6)])
    limits.sync([limited(10**10)])
    assert rates() == {TAP: 10**10, IFB: 10**10}
    run("ip", "link", "delete", IFB)
    limits.sync([limited(10**10)])
    assert rates() == {TAP: 10**10, IFB: 10**10}
    redirects = run("tc", "filter", "show", "dev", TAP, "ingress")
    assert redirects.count("mirred") == redirects.count(IFB) == 1
    RateLimits().sync([limited(0)])
    assert not buckets()
    assert hub.passes(MAC, "uplink", RARP)


def test_nothing_is_left_of_a_stopped_vm(hub):
    limits = RateLimits()
    limits.sync([limited(10**6)])
    run("ip", "link", "delete", TAP)
    limits.sync([limited(10**6)])
    assert IFB not in dict(socket.if_nameindex()).values()
