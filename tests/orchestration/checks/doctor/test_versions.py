"""Supported versions, and nodes that differ."""

import time

import pytest

from novacron.orchestration.checks.doctor import versions
from novacron.orchestration.checks.doctor.versions import ETCD, PYTHON, QEMU
from tests.orchestration.twins import Switchboard

OWN = {"NovaCron": "1.2.0", "QEMU": "7.2.22", "etcd": "3.4.23"}


@pytest.mark.parametrize(
    ("supported", "too_old", "oldest", "newest", "too_new"),
    [
        (QEMU, "6.1.1", "6.2.0", "11.2.3", "12.0.0"),
        (ETCD, "3.3.25", "3.4.0", "3.6.11", "3.7.0-rc.1"),
        (PYTHON, "3.9.2", "3.11.0", "3.14.2", "3.15.0a1"),
    ],
)
def test_supported_versions(supported, too_old, oldest, newest, too_new):
    assert versions.check_version_supported(supported, too_old).status == "failed"
    assert versions.check_version_supported(supported, oldest) is None
    assert versions.check_version_supported(supported, newest) is None
    assert versions.check_version_supported(supported, too_new).status == "warning"


@pytest.mark.parametrize(
    ("theirs", "skew_seconds", "code"),
    [
        ({"QEMU": "7.2.5", "etcd": None, "later": "1"}, 0, ""),
        ({"QEMU": "10.0.13"}, 0, "peers.versions"),
        ({"NovaCron": "1.2.1"}, 0, "peers.versions"),
        ({}, 300, "peers.clock"),
        ({}, -300, "peers.clock"),
    ],
)
async def test_another_node_is_compared(theirs, skew_seconds, code):
    async def answer(node, request):
        return {"versions": OWN | theirs, "time": time.time() + skew_seconds}

    board = Switchboard()
    board.node("b").register_handler(versions.HOST_VERSIONS.method, answer)
    assert (await versions.check_peers(board.node("a"), OWN)).code == code


async def test_a_node_of_an_earlier_release_and_one_that_is_away():
    board = Switchboard()
    own, _ = board.node("a"), board.node("b")
    assert (await versions.check_peers(own, OWN)).code == "peers.versions"
    board.broken = True
    assert (await versions.check_peers(own, OWN)).code == "peers.unreachable"
